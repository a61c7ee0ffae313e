//! The encoding of candle batches, which are the records of a warm scope.
//!
//! Rows are whole candles, never deltas: applying a row twice changes nothing, and the last row in record order wins.
//!
//! Invariants:
//! 1. `decode(encode(b)) == b`, and no other bytes decode to `b`.
//! 2. Decoding never reads past the end and never trusts a count.

use crate::ingest::model::{IdRange, Source, Symbol, VenueId};
use crate::storage::fenced_log::record::{
    BatchHeader, BatchRecord, FieldReader, RecordError, read_header_and_proofs,
};
use crate::tiers::warm::candle::{Candle, CandleState};
use cryptorun_client::session::state::ClockState;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;

/// Maximum ranges of missing ids encoded per candle. A working feed never comes close.
const HOLES_MAX: usize = 65_535;
/// The flag of a row that ends with its taker buy volume.
const HAS_TAKER_BUY_VOLUME: u8 = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandleBatch {
    pub header: BatchHeader,
    /// How far each source is known to be complete, encoded as in [`BatchRecord`].
    pub proofs: Vec<u8>,
    pub rows: Vec<Candle>,
}

impl From<CandleBatch> for BatchRecord {
    fn from(CandleBatch { header, proofs, rows }: CandleBatch) -> Self {
        Self { header, proofs, rows: encode_rows(&rows) }
    }
}

impl CandleBatch {
    /// Encodes the batch into the bytes that the chain hash covers.
    pub fn encode(&self) -> Vec<u8> {
        let rows = encode_rows(&self.rows);
        BatchRecord { header: self.header, proofs: self.proofs.clone(), rows }.encode()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = FieldReader { bytes, at: 0 };
        let (header, proofs) = read_header_and_proofs(&mut reader)?;
        let rows = (0..header.rows).map(|_| read_row(&mut reader)).collect::<Result<_, _>>()?;
        reader.expect_end()?;
        Ok(Self { header, proofs: proofs.to_vec(), rows })
    }
}

/// Validates that a record's rows decode as candles.
pub fn validate_record(record: &[u8]) -> Result<(), RecordError> {
    CandleBatch::decode(record).map(drop)
}

/// Encodes rows as they follow a record's header.
pub fn encode_rows(rows: &[Candle]) -> Vec<u8> {
    let mut out = Vec::with_capacity(rows.len() * 140);
    rows.iter().for_each(|row| write_row(&mut out, row));
    out
}

/// Encodes one row. The store's undo log and digest use the same encoding.
pub fn encode_row(row: &Candle) -> Vec<u8> {
    let mut out = Vec::with_capacity(160);
    write_row(&mut out, row);
    out
}

pub fn decode_row(bytes: &[u8]) -> Result<Candle, RecordError> {
    let mut reader = FieldReader { bytes, at: 0 };
    let row = read_row(&mut reader)?;
    reader.expect_end()?;
    Ok(row)
}

fn write_row(out: &mut Vec<u8>, row: &Candle) {
    let symbol = row.source.symbol.as_str().as_bytes();
    out.push(row.source.venue.code());
    out.push(u8::try_from(symbol.len()).unwrap_or(0)); // A symbol is at most `Symbol::LEN_MAX` bytes long, so its length fits in one byte.
    out.extend(symbol);
    out.extend(row.interval_us.0.to_le_bytes());
    out.extend(row.open_us.0.to_le_bytes());
    out.extend([row.price_scale, row.qty_scale]);
    for price in [row.open, row.high, row.low, row.close] {
        out.extend(price.to_le_bytes());
    }
    for sum in [row.volume, row.quote_volume] {
        out.extend(sum.to_le_bytes());
    }
    for count in [row.trades, row.first_trade_id.0, row.last_trade_id.0] {
        out.extend(count.to_le_bytes());
    }
    let holes = &row.holes[..row.holes.len().min(HOLES_MAX)];
    out.extend(u16::try_from(holes.len()).unwrap_or(0).to_le_bytes());
    for hole in holes {
        out.extend(hole.first.0.to_le_bytes());
        out.extend(hole.last.0.to_le_bytes());
    }
    let clock = match row.clock {
        ClockState::Ok => 0,
        ClockState::Drift => 2,
        ClockState::Quarantined => 4,
    };
    let bought = row.taker_buy_volume.map_or(0, |_| HAS_TAKER_BUY_VOLUME);
    out.push(u8::from(row.complete) | clock | bought);
    out.push(state_code(row.state));
    out.extend(row.revision.to_le_bytes());
    out.extend(row.taker_buy_volume.into_iter().flat_map(i128::to_le_bytes));
}

pub(crate) fn state_code(state: CandleState) -> u8 {
    match state {
        CandleState::Open => 0,
        CandleState::Closed => 1,
        CandleState::Revised => 2,
    }
}

/// Returns a candle state's name in the API.
pub fn state_name(state: CandleState) -> &'static str {
    match state {
        CandleState::Open => "open",
        CandleState::Closed => "closed",
        CandleState::Revised => "revised",
    }
}

fn read_row(reader: &mut FieldReader<'_>) -> Result<Candle, RecordError> {
    let code = reader.u8("venue")?;
    let venue =
        VenueId::from_code(code).ok_or(RecordError::Unknown { field: "venue", value: code })?;
    let len = usize::from(reader.u8("symbol")?);
    let symbol: Symbol = std::str::from_utf8(reader.slice(len, "symbol")?)
        .ok()
        .and_then(|text| Symbol::parse_exact(text).ok())
        .ok_or(RecordError::Malformed { field: "symbol" })?;
    let (interval_us, open_us) =
        (Micros(reader.u64("interval")?), Micros(reader.u64("open time")?));
    let (price_scale, qty_scale) = (reader.u8("scale")?, reader.u8("scale")?);
    let mut price = || Ok(i64::from_le_bytes(reader.array("price")?));
    let (open, high, low, close) = (price()?, price()?, price()?, price()?);
    let mut sum = || Ok(i128::from_le_bytes(reader.array("volume")?));
    let (volume, quote_volume) = (sum()?, sum()?);
    let (trades, first_trade_id, last_trade_id) =
        (reader.u64("trades")?, TradeId(reader.u64("ids")?), TradeId(reader.u64("ids")?));
    let mut holes = Vec::new();
    for _ in 0..u16::from_le_bytes(reader.array("holes")?) {
        holes.push(IdRange {
            first: TradeId(reader.u64("holes")?),
            last: TradeId(reader.u64("holes")?),
        });
    }
    let flags = reader.u8("completeness")?;
    let complete = flags & 1 == 1;
    let clock = match (flags & !HAS_TAKER_BUY_VOLUME) >> 1 {
        0 => ClockState::Ok,
        1 => ClockState::Drift,
        2 => ClockState::Quarantined,
        _ => return Err(RecordError::Unknown { field: "completeness", value: flags }),
    };
    let code = reader.u8("state")?;
    let state = [CandleState::Open, CandleState::Closed, CandleState::Revised]
        .into_iter()
        .find(|state| state_code(*state) == code)
        .ok_or(RecordError::Unknown { field: "candle state", value: code })?;
    let revision = reader.u32("revision")?;
    let taker_buy_volume = match flags & HAS_TAKER_BUY_VOLUME {
        0 => None,
        _ => Some(i128::from_le_bytes(reader.array("taker buy volume")?)),
    };
    Ok(Candle {
        source: Source { venue, symbol },
        interval_us,
        open_us,
        price_scale,
        qty_scale,
        open,
        high,
        low,
        close,
        volume,
        quote_volume,
        taker_buy_volume,
        trades,
        first_trade_id,
        last_trade_id,
        holes,
        complete,
        clock,
        state,
        revision,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::storage::fenced_log::record::{BatchKind, decode_header};
    use cryptorun_core::types::position::Position;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_core::types::token::Token;
    use proptest::prelude::*;

    pub(crate) fn row(symbol: &str, minute: u64, close: i64) -> Candle {
        Candle {
            source: Source { venue: VenueId::Kraken, symbol: symbol.parse().unwrap() },
            interval_us: Micros::MINUTE,
            open_us: Micros(minute * 60_000_000),
            price_scale: 1,
            qty_scale: 8,
            open: 10,
            high: close.max(10),
            low: close.min(10),
            close,
            volume: 1_000,
            quote_volume: 10_000,
            taker_buy_volume: None,
            trades: 2,
            first_trade_id: TradeId(minute * 10),
            last_trade_id: TradeId(minute * 10 + 2),
            holes: vec![IdRange {
                first: TradeId(minute * 10 + 1),
                last: TradeId(minute * 10 + 1),
            }],
            complete: false,
            clock: ClockState::Ok,
            state: CandleState::Open,
            revision: 0,
        }
    }

    pub(crate) fn batch(
        token: Token,
        prev: Position,
        kind: BatchKind,
        rows: Vec<Candle>,
    ) -> CandleBatch {
        let header = BatchHeader {
            token,
            prev,
            kind,
            opened_at: WallTime(1),
            sealed_at: WallTime(1_000 + prev.seq),
            watermark: WallTime(900),
            rows: u32::try_from(rows.len()).unwrap(),
        };
        CandleBatch { header, proofs: Vec::new(), rows }
    }

    #[test]
    fn batch_round_trips_and_truncation_is_rejected() {
        let rows = vec![
            Candle { taker_buy_volume: Some(400), ..row("BTC/USD", 3, 7) },
            row("ETH/USD", 3, -4),
        ];
        let made =
            batch(Token { incarnation: 1, epoch: 9 }, Position::START, BatchKind::Data, rows);
        let bytes = made.encode();
        assert_eq!(CandleBatch::decode(&bytes), Ok(made.clone()));
        assert_eq!(decode_header(&bytes), Ok(made.header));
        for len in 0..bytes.len() {
            assert!(CandleBatch::decode(&bytes[..len]).is_err(), "{len} bytes were taken");
        }
        let mut long = bytes;
        long.push(0);
        assert_eq!(CandleBatch::decode(&long), Err(RecordError::TrailingBytes { extra: 1 }));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = CandleBatch::decode(&bytes);
            let _ = decode_row(&bytes);
        }
    }
}
