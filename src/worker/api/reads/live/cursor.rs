//! The event id of `/v1/data/stream`, which records the last candles, trades and scan that the client has received.

use cryptorun_core::types::market_time::{Micros, Minute};
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::segments::LogOffset;
use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamCursor {
    /// The position in the warm log; `None` in a stream without candles.
    pub record: Option<RecordCursor>,
    pub trade: TradeStreamCursor,
    /// The start of the stored candles that are still to be sent.
    pub stored_from: Option<Minute>,
    /// The end of the minute whose scan is sent next.
    pub scan: Option<Minute>,
}

/// The last warm record whose candles were sent. Records are identical in every region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordCursor {
    pub seq: u64,
    /// A prefix of the record's hash. After a failover, another record may have the same sequence number, and the hash
    /// tells the two apart.
    hash: u64,
}

/// The last trade read. Its offset is valid only in one worker's event log; its time is valid in every region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TradeStreamCursor {
    pub at: LogOffset,
    pub at_us: Micros,
}

#[derive(Clone, Copy)]
pub enum CursorAdvance {
    Record(RecordCursor),
    Trade(TradeStreamCursor),
    Stored(Option<Minute>),
    Scan(Minute),
}

impl RecordCursor {
    pub fn of(Position { seq, hash: Hash(hash) }: Position) -> Self {
        Self { seq, hash: hash.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes)).into() }
    }
}

impl TradeStreamCursor {
    pub fn at_time(at: WallTime) -> Self {
        Self { at: LogOffset::default(), at_us: at.micros() }
    }
}

impl StreamCursor {
    pub fn advance(&mut self, progress: CursorAdvance) {
        match progress {
            CursorAdvance::Record(record) => self.record = Some(record),
            CursorAdvance::Trade(trade) => self.trade = trade,
            CursorAdvance::Stored(from) => self.stored_from = from,
            CursorAdvance::Scan(next) => self.scan = Some(next),
        }
    }
}

impl fmt::Display for StreamCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TradeStreamCursor { at: LogOffset { segment, offset }, at_us } = self.trade;
        write!(f, "{at_us}-{segment}-{offset}")?;
        self.record.iter().try_for_each(|RecordCursor { seq, hash }| write!(f, "-{seq}-{hash}"))?;
        match [self.stored_from, self.scan].map(|it| it.unwrap_or_default().0) {
            [0, 0] => Ok(()),
            [stored_from, scan] => write!(f, ".{stored_from}.{scan}"),
        }
    }
}

impl FromStr for StreamCursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (text, minutes) = text.split_once('.').unwrap_or((text, "0.0"));
        let (stored_from, scan) = minutes.split_once('.').ok_or(())?;
        let minute =
            |text: &str| text.parse::<u32>().map(|it| (it > 0).then_some(Minute(it.into())));
        let (stored_from, scan) = (minute(stored_from).map_err(drop)?, minute(scan).map_err(drop)?);
        let numbers: Vec<u64> =
            text.splitn(6, '-').map(str::parse).collect::<Result<_, _>>().map_err(drop)?;
        let (&[at_us, segment, offset], record) = numbers.split_first_chunk().ok_or(())?;
        let record = match *record {
            [] => None,
            [seq, hash] => Some(RecordCursor { seq, hash }),
            _ => return Err(()),
        };
        Ok(Self {
            record,
            stored_from,
            scan,
            trade: TradeStreamCursor { at: LogOffset { segment, offset }, at_us: Micros(at_us) },
        })
    }
}
