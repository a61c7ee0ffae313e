//! The cold tier: history stored as Delta Lake tables, with identical files in every region.
//!
//! The holder of `cold/<group>` writes trades from the event log into files, and commits a table version that
//! references them. Versions are the rows of the scope's fenced log, so promotions, forks and late writes work as in
//! the warm tier. Other regions copy a version's files before they apply its record.
//!
//! Invariants:
//! 1. Readers see a version only when its files are complete here, and a second region has the version and its files.
//! 2. Each trade is in the table once, regardless of the writer: trades are deduplicated by id.
//! 3. Files are immutable. A missing or damaged file is fetched again from any region that has it.
//!
//! `writer` creates versions, `versions` stores them, `copier` fetches their files, and `replica` publishes them in the
//! `folder` that readers open. They share a `scope::ColdScope`.

mod assemble;
pub mod bucket;
pub mod candle_archive;
pub mod checkpoints;
pub mod closed;
pub mod compaction;
pub mod copier;
pub mod errors;
pub mod fetch;
mod fetch_claims;
pub mod folder;
mod funding;
pub mod funding_buffer;
pub mod import;
pub mod incoming;
pub mod lost_files;
pub mod progress;
pub mod replica;
pub mod rollup;
pub mod samples;
pub mod scope;
pub mod sharing;
pub mod storage;
mod submit;
#[cfg(test)]
pub(crate) mod tests;
mod throttle;
pub mod transfer;
mod validator;
pub mod versions;
pub mod writer;

pub(crate) use assemble::assemble;

use crate::ingest::decimal::rescale;
use crate::ingest::model::{Side, Source, Symbol, Trade};
use crate::storage::fenced_log::fence::Sink;
use cryptorun_archive::file::SCALE;
pub use cryptorun_archive::tables::candles::TABLE as CANDLES;
pub use cryptorun_archive::tables::external::TABLE as EXTERNAL;
pub use cryptorun_archive::tables::funding::{OPEN_INTEREST, RATES};
pub use cryptorun_archive::tables::intervals::TABLE as INTERVALS;
pub use cryptorun_archive::tables::liquidity::TABLE as LIQUIDITY;
pub use cryptorun_archive::tables::quotes::TABLE as QUOTES;
pub use cryptorun_archive::tables::trades::{CSV_TABLE as TRADES_CSV, TABLE as TRADES};
use cryptorun_archive::tables::trades::{TableTrade, Taker};
use cryptorun_client::session::state::SessionState;
use cryptorun_core::types::time::WallTime;

/// Versions between checkpoints, and so the maximum number of log entries that a reader opens.
pub const CHECKPOINT_INTERVAL: u64 = 32;
/// Versions between the checkpoints that are retained long-term: about one a day.
pub const RETAINED_CHECKPOINT_INTERVAL: u64 = 16 * CHECKPOINT_INTERVAL;

/// All tables that the holder of a cold scope's lease may write.
const TABLES: [&str; 9] =
    [TRADES, CANDLES, INTERVALS, EXTERNAL, QUOTES, LIQUIDITY, RATES, OPEN_INTEREST, TRADES_CSV];
/// The tables whose files are compacted and expire.
const PARQUET_TABLES: [&str; 8] =
    [TRADES, CANDLES, INTERVALS, EXTERNAL, QUOTES, LIQUIDITY, RATES, OPEN_INTEREST];

/// Returns the sequence number of the last record that a second region also has. If the scope has only one member,
/// returns that of the last local record.
pub(crate) fn last_replicated_seq(sink: &Sink, session: &SessionState) -> u64 {
    let (view, directive) = (sink.view(), session.directive(sink.scope()));
    // The scope's members are unknown until a directive arrives, so assume that there are others.
    let alone = directive.is_some_and(|directive| !directive.has_other_members(sink.region()));
    if alone { view.end.seq } else { view.replicated_seq.min(view.end.seq) }
}

/// Returns the UTC date of `at` as used in partition names, such as `2026-01-10`.
fn partition_date(at: WallTime) -> String {
    let mut day = at.to_string();
    day.truncate(10);
    day
}

/// Parses a source name as it is written in the tables, such as `kraken:BTC/USD`. Returns `None` for an unknown venue.
pub(crate) fn parse_source(name: &str) -> Option<Source> {
    let (venue, symbol) = name.split_once(':')?;
    Some(Source { venue: venue.parse().ok()?, symbol: Symbol::parse_exact(symbol).ok()? })
}

pub fn to_table_trade(trade: &Trade) -> TableTrade {
    TableTrade {
        venue: trade.source.venue.as_str().into(),
        symbol: trade.source.symbol.clone(),
        id: trade.id,
        at_us: trade.at_us,
        price: to_table_scale(trade.price.into(), trade.price_scale),
        quantity: to_table_scale(trade.qty.into(), trade.qty_scale),
        taker: match trade.taker {
            Side::Buy => Taker::Buy,
            Side::Sell => Taker::Sell,
        },
    }
}

/// Converts a decimal to the tables' fixed scale, truncating extra digits.
pub(crate) fn to_table_scale(mantissa: i128, scale: u8) -> i128 {
    let finer = 10_i128.checked_pow(scale.saturating_sub(SCALE).into());
    let cut = finer.map_or(0, |finer| mantissa / finer);
    rescale(cut, scale.min(SCALE), SCALE).unwrap_or_default()
}
