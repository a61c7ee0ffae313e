//! The spread and depth of an order book, and the `liquidity` table, which has them for each pair and minute.

use crate::file::scan::{Scanner, Selection};
use crate::file::{
    self, ColumnType, FileError, Layout, put_longs, put_optional, put_texts, put_values,
};
use arrow_array::types::Float64Type;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::WallTime;
use parquet::data_type::{BoolType, DoubleType};
use parquet::file::reader::ChunkReader;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

pub const TABLE: &str = "liquidity";

pub(crate) const LAYOUT: Layout = Layout {
    row_name: "liquidity",
    columns: &[&[
        ("venue", ColumnType::Text),
        ("symbol", ColumnType::Text),
        ("time", ColumnType::Time),
        ("spread_bps", ColumnType::Double),
        (SPREAD_MEAN, ColumnType::OptionalDouble),
        ("bid_depth_0_5", ColumnType::Double),
        ("ask_depth_0_5", ColumnType::Double),
        ("bid_complete_0_5", ColumnType::Boolean),
        ("ask_complete_0_5", ColumnType::Boolean),
        ("bid_depth_1", ColumnType::Double),
        ("ask_depth_1", ColumnType::Double),
        ("bid_complete_1", ColumnType::Boolean),
        ("ask_complete_1", ColumnType::Boolean),
        ("bid_depth_2", ColumnType::Double),
        ("ask_depth_2", ColumnType::Double),
        ("bid_complete_2", ColumnType::Boolean),
        ("ask_complete_2", ColumnType::Boolean),
    ]],
    increasing_columns: &["time"],
    sorted_by: &[0, 1, 2],
};
const SPREAD_MEAN: &str = "spread_mean_bps";
/// The suffix of each band's columns.
const BANDS: [&str; 3] = ["0_5", "1", "2"];

/// The liquidity of one pair's verified order book at one time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Liquidity {
    /// The time of the sample, in microseconds since 1970.
    pub at_us: Micros,
    /// The best ask minus the best bid, in basis points of the mid price.
    pub spread_bps: f64,
    /// The mean spread of the last 60 seconds; `None` if the book was verified in fewer than half of them.
    pub spread_mean_bps: Option<f64>,
    /// The depth within ±0.5, 1 and 2 % of the mid price.
    pub depths: [BandDepth; 3],
}

/// The value of the orders within a band around the mid price, in the quote currency.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct BandDepth {
    pub bid: f64,
    pub ask: f64,
    /// Whether the known bids reach the band's edge. If not, `bid` is a lower bound.
    pub bid_complete: bool,
    pub ask_complete: bool,
}

impl BandDepth {
    pub fn is_complete(&self) -> bool {
        self.bid_complete && self.ask_complete
    }
}

/// A row of the `liquidity` table.
#[derive(Clone, Debug, PartialEq)]
pub struct TableLiquidity {
    pub venue: Cow<'static, str>,
    pub symbol: Symbol,
    pub sample: Liquidity,
}

/// `GET /v1/hot/liquidity`: the spread and depth of a source in one region. Values are null without a verified book.
///
/// A depth is the value, in the quote currency, of one side's orders within 0.5, 1 or 2 % of the mid price. If it is
/// not complete, the known levels end before the band's edge, and the depth is a lower bound.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotLiquidity {
    /// The region of the responding worker.
    pub region: RegionName,
    pub venue: String,
    pub symbol: String,
    /// When the book was measured.
    pub at: Option<WallTime>,
    /// The best ask minus the best bid, in basis points of the mid price.
    pub spread_bps: Option<f64>,
    /// The mean spread of the last 60 seconds; null if the book was verified in fewer than half of them.
    pub spread_mean_bps: Option<f64>,
    pub bid_depth_0_5: Option<f64>,
    pub ask_depth_0_5: Option<f64>,
    pub bid_complete_0_5: Option<bool>,
    pub ask_complete_0_5: Option<bool>,
    pub bid_depth_1: Option<f64>,
    pub ask_depth_1: Option<f64>,
    pub bid_complete_1: Option<bool>,
    pub ask_complete_1: Option<bool>,
    pub bid_depth_2: Option<f64>,
    pub ask_depth_2: Option<f64>,
    pub bid_complete_2: Option<bool>,
    pub ask_complete_2: Option<bool>,
    /// Why there are no values.
    pub why: Option<String>,
}

impl HotLiquidity {
    /// Describes a source's sample, or the reason why it has none.
    pub fn new(
        region: RegionName,
        venue: String,
        symbol: String,
        measured: Result<Liquidity, String>,
    ) -> Self {
        let sample = measured.as_ref().ok().copied();
        let [half, one, two] = [0, 1, 2].map(|band| sample.map(|it| it.depths[band]));
        Self {
            region,
            venue,
            symbol,
            at: sample.map(|it| it.at_us.wall()),
            spread_bps: sample.map(|it| it.spread_bps),
            spread_mean_bps: sample.and_then(|it| it.spread_mean_bps),
            bid_depth_0_5: half.map(|it| it.bid),
            ask_depth_0_5: half.map(|it| it.ask),
            bid_complete_0_5: half.map(|it| it.bid_complete),
            ask_complete_0_5: half.map(|it| it.ask_complete),
            bid_depth_1: one.map(|it| it.bid),
            ask_depth_1: one.map(|it| it.ask),
            bid_complete_1: one.map(|it| it.bid_complete),
            ask_complete_1: one.map(|it| it.ask_complete),
            bid_depth_2: two.map(|it| it.bid),
            ask_depth_2: two.map(|it| it.ask),
            bid_complete_2: two.map(|it| it.bid_complete),
            ask_complete_2: two.map(|it| it.ask_complete),
            why: measured.err(),
        }
    }
}

/// Encodes the rows as one Parquet file, in the given order.
pub fn write(rows: &[TableLiquidity]) -> Result<Vec<u8>, FileError> {
    file::write(&LAYOUT, |group| {
        let samples = || rows.iter().map(|it| &it.sample);
        put_texts(group, rows.iter().map(|it| &*it.venue))?;
        put_texts(group, rows.iter().map(|it| it.symbol.as_str()))?;
        put_longs(group, samples().map(|it| it.at_us))?;
        put_values::<DoubleType>(group, samples().map(|it| it.spread_bps).collect(), None)?;
        put_optional::<DoubleType>(group, samples().map(|it| it.spread_mean_bps))?;
        for band in 0..BANDS.len() {
            let depths = || samples().map(|it| it.depths[band]);
            put_values::<DoubleType>(group, depths().map(|it| it.bid).collect(), None)?;
            put_values::<DoubleType>(group, depths().map(|it| it.ask).collect(), None)?;
            put_values::<BoolType>(group, depths().map(|it| it.bid_complete).collect(), None)?;
            put_values::<BoolType>(group, depths().map(|it| it.ask_complete).collect(), None)?;
        }
        Ok(())
    })
}

/// Returns the selected samples of a verified file, each with the name of its source, such as `kraken:BTC/USD`.
pub fn read<R: ChunkReader + Clone + 'static>(
    file: R,
    selection: &Selection,
) -> Result<Vec<(String, Liquidity)>, FileError> {
    let (mut scanner, mut samples) = (Scanner::open(file)?, Vec::new());
    while let Some(rows) = scanner.next_rows(selection, None)? {
        let (venues, symbols, times_us) = (rows.venues()?, rows.symbols()?, rows.times()?);
        let spreads = rows.values::<Float64Type>("spread_bps")?;
        let means = rows.optional::<Float64Type>(SPREAD_MEAN)?;
        let mut bands = Vec::new();
        for band in BANDS {
            let depths = |side| rows.values::<Float64Type>(&format!("{side}_depth_{band}"));
            let flags = |side| rows.flags(&format!("{side}_complete_{band}"));
            bands.push((depths("bid")?, depths("ask")?, flags("bid")?, flags("ask")?));
        }
        samples.extend((0..rows.len()).map(|row| {
            let depths = std::array::from_fn(|band| {
                let (bids, asks, bids_complete, asks_complete) = bands[band];
                let (bid_complete, ask_complete) =
                    (bids_complete.value(row), asks_complete.value(row));
                BandDepth { bid: bids[row], ask: asks[row], bid_complete, ask_complete }
            });
            let (at_us, spread_bps) = (times_us[row].cast_unsigned(), spreads[row]);
            let sample =
                Liquidity { at_us: Micros(at_us), spread_bps, spread_mean_bps: means[row], depths };
            (format!("{}:{}", venues[row], symbols[row]), sample)
        }));
    }
    Ok(samples)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use parquet::file::reader::{FileReader, SerializedFileReader};
    use parquet::record::Field;

    fn row(symbol: &str, minute: u32) -> TableLiquidity {
        let depths = [1_u32, 2, 4].map(|band| BandDepth {
            bid: f64::from(100 * band + minute),
            ask: f64::from(200 * band + minute) + 0.25,
            bid_complete: band < 4,
            ask_complete: band < 2,
        });
        let spread_mean_bps = minute.is_multiple_of(2).then_some(f64::from(minute) + 0.5);
        let at_us = u64::from(minute) * 60_000_000;
        let sample = Liquidity { at_us: Micros(at_us), spread_bps: 1.5, spread_mean_bps, depths };
        TableLiquidity { venue: "kraken".into(), symbol: symbol.parse().unwrap(), sample }
    }

    #[test]
    fn selected_samples_survive_compaction() {
        let file = |minutes: std::ops::Range<u32>| {
            let rows = ["BTC/USD", "ETH/USD"].map(|it| minutes.clone().map(move |at| row(it, at)));
            Bytes::from(write(&rows.into_iter().flatten().collect::<Vec<_>>()).unwrap())
        };
        let mut merged = Vec::new();
        crate::tables::merge::merge(TABLE, vec![file(5..9), file(0..5)], &mut merged, &|| false)
            .unwrap();
        let selection = Selection::of_sources([&"kraken:ETH/USD".to_owned()]);
        let found =
            read(Bytes::from(merged), &selection.during(Micros::mins(3)..Micros::mins(7))).unwrap();
        let expected = (3..7).map(|at| ("kraken:ETH/USD".to_owned(), row("ETH/USD", at).sample));
        assert_eq!(found, expected.collect::<Vec<_>>());
    }

    #[test]
    fn table_and_api_give_each_value_the_same_name() {
        let row = row("BTC/USD", 2);
        let file = Bytes::from(write(std::slice::from_ref(&row)).unwrap());
        let file = SerializedFileReader::new(file).unwrap();
        let stored = file.get_row_iter(None).unwrap().next().unwrap().unwrap();
        let served = HotLiquidity::new("eu".into(), String::new(), String::new(), Ok(row.sample));
        let served = serde_json::to_value(served).unwrap();
        for (name, value) in stored.get_column_iter().skip_while(|it| it.0 != "spread_bps") {
            match value {
                Field::Double(number) => assert_eq!(served[name], *number, "{name}"),
                Field::Bool(flag) => assert_eq!(served[name], *flag, "{name}"),
                other => panic!("{name} is {other}"),
            }
        }
        assert_eq!(
            (&served["bid_depth_1"], &served["ask_complete_1"]),
            (&202.0.into(), &false.into())
        );
    }
}
