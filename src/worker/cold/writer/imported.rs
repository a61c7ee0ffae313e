//! A version of rows that people bring.

use super::{TableWriter, WriterError};
use crate::cold::import::{Import, MissingRows};
use crate::scope::tier::PendingWrite;
use cryptorun_archive::import::batch::Group;
use cryptorun_archive::trades::Trade;
use cryptorun_core::token::Token;
use cryptorun_core::wire::ImportedRows;
use tokio::sync::oneshot;

/// How long live trades may be on their way to the table.
const ON_THE_WAY_US: u64 = 24 * 60 * 60 * 1_000_000;

/// Whom to tell of a version once it is written.
pub(super) type PendingImport = (oneshot::Sender<Vec<ImportedRows>>, Vec<ImportedRows>);

impl TableWriter {
    /// What the table lacks of the next batch that waits.
    pub(super) async fn import_next(&mut self, token: Token) -> Result<PendingWrite, WriterError> {
        let Some(writing) = &mut self.writing else { return Ok(PendingWrite::default()) };
        let Some(import) = self.copier.imports.next() else { return Ok(PendingWrite::default()) };
        let Import { groups, mut numbered_from, answer } = import;
        // Live trades that no version has yet have numbers as well.
        let recent = (self.clock.wall().0 * 1000).saturating_sub(ON_THE_WAY_US);
        let is_live = |group: &&Group| {
            let mut sources = self.sources.iter();
            sources.any(|it| it.symbol == group.symbol && it.venue.as_str() == group.venue.as_str())
        };
        for group in groups.iter().filter(|group| !group.covers.is_empty()).filter(is_live) {
            let is_of = |trade: &&Trade| {
                trade.symbol == group.symbol && trade.venue == group.venue.as_str()
            };
            let first = writing.new.iter().filter(is_of).map(|trade| trade.at_us).min();
            let from = numbered_from.entry(group.source()).or_insert(recent);
            *from = first.unwrap_or(u64::MAX).min(*from);
        }
        let MissingRows { trades, covers, told } =
            MissingRows::of(groups, &numbered_from, &mut writing.ids);
        if trades.is_empty() {
            let _ = answer.send(told); // Who does not wait any more asks again.
            return Ok(PendingWrite::default());
        }
        let made = self.trades(trades, covers, token).await?;
        self.asked = Some((answer, told));
        Ok(PendingWrite { rows: made.encode(), count: 1, ..PendingWrite::default() })
    }

    pub(super) fn reply_to_import(&mut self) {
        if let Some((answer, told)) = self.asked.take() {
            let _ = answer.send(told);
        }
    }
}
