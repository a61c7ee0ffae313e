//! The cold tier: history as tables that others can read, the same files in every region.
//!
//! The holder of `cold/<group>` writes what the event log brings into files, and a version of the table that
//! names them. Versions are the rows of the scope's fenced log, so a promotion, a fork and a late write are
//! what they are in the warm tier. Other regions copy a version's files before they take its record.
//!
//! What always holds:
//!  1. readers see a version once its files are whole here and a second region has both;
//!  2. a trade is in the table once, whoever wrote it: ids decide;
//!  3. files never change; what is missing or damaged comes back from whoever has it.
//!
//! `writer.rs` makes versions: of trades, of candles that `closed.rs` brings and `rollup.rs` sums, and of `quotes.rs`.
//! `merger.rs` makes few files of many, `versions.rs` keeps versions, `folder.rs` and `checkpoints.rs` are what
//! readers open, `storage.rs` and `bucket.rs` where that lies, `copier.rs` brings files through `transfer.rs`,
//! `replica.rs` shows versions, looks after files and cleans up, `lost.rs` gives up what nobody has,
//! `import.rs` takes in what people have, `validator.rs` checks the copy and scrubs its files.

mod assemble;
pub mod bucket;
pub mod checkpoints;
mod claims;
pub mod closed;
pub mod copier;
pub mod folder;
pub mod import;
pub mod incoming;
pub mod lost;
pub mod merger;
pub mod progress;
pub mod quotes;
pub mod replica;
pub mod rollup;
pub mod sharing;
pub mod storage;
#[cfg(test)]
pub(crate) mod tests;
mod throttle;
pub mod transfer;
mod validator;
pub mod versions;
pub mod writer;

pub(crate) use assemble::assemble;

use crate::ingest::decimal::rescale;
use crate::storage::fenced_log::fence::Sink;
use cryptorun_archive::file::SCALE;
pub use cryptorun_archive::{
    candles::TABLE as CANDLES, intervals::TABLE as INTERVALS, quotes::TABLE as QUOTES,
    trades::CSV_TABLE as TRADES_CSV, trades::TABLE as TRADES,
};
use cryptorun_client::session::state::SessionState;
use cryptorun_core::types::time::WallTime;

/// All tables that a holder may write.
const TABLES: [&str; 5] = [TRADES, CANDLES, INTERVALS, QUOTES, TRADES_CSV];
/// Those whose files are compacted.
const PARQUET_TABLES: [&str; 4] = [TRADES, CANDLES, INTERVALS, QUOTES];

/// The last record of a chain that a second region has too. Where its scope has one region there is nobody to
/// wait for.
pub(crate) fn settled(sink: &Sink, session: &SessionState) -> u64 {
    let (view, directive) = (sink.view(), session.directive(sink.scope()));
    // Who keeps the scope is not known before the cluster says it.
    let alone = directive.is_some_and(|directive| !directive.has_other_members(sink.region()));
    if alone { view.end.seq } else { view.replicated.min(view.end.seq) }
}

/// The day that a time is in, as folders are named by it: `2026-01-10`.
fn day(at: WallTime) -> String {
    let mut day = at.to_string();
    day.truncate(10);
    day
}

/// A number in the units of all tables; what is finer than those is cut.
fn in_tables(mantissa: i128, scale: u8) -> i128 {
    let finer = 10_i128.checked_pow(scale.saturating_sub(SCALE).into());
    let cut = finer.map_or(0, |finer| mantissa / finer);
    rescale(cut, scale.min(SCALE), SCALE).unwrap_or_default()
}
