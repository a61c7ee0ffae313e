//! Finds the trades that a pair had while its scope did not follow it, and that were too many for the feed to repair.
//! They become a fetch, which waits behind all others.

use super::survey::Survey;
use super::{FetchScope, note_of};
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::versions::ImportRecord;
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::fetch::{FetchKind, FetchPlan};
use cryptorun_archive::import::batch::format_import_id;
use cryptorun_archive::imports::ImportPhase;
use cryptorun_core::model::data_act::BY_HOLDER;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::Millis;

/// Returns the note that begins the fetch of an absence which has none yet. Its id follows from the absence, so a
/// cancelled or reverted fetch is not repeated.
pub(super) async fn next_absence(
    scope: &FetchScope,
    records: &[ImportRecord],
) -> Result<Option<ImportNote>, StoreError> {
    let mut absences = Vec::new();
    for source in scope.sources.current().iter() {
        for ids in scope.ledger.not_recorded(source).ranges() {
            let Hash(hash) = Hash::of(format!("absence {source} {}", ids.last).as_bytes());
            let id = format_import_id(u64::from_be_bytes(std::array::from_fn(|it| hash[it])));
            if records.iter().all(|it| it.status.id != id) {
                absences.push((id, source.clone(), ids));
            }
        }
    }
    if absences.is_empty() {
        return Ok(None);
    }
    let survey = Survey::read(scope).await?;
    Ok(absences.into_iter().find_map(|(id, source, ids)| {
        let stored = survey.trade_ids(&source);
        stored.first().filter(|first| *first < ids.first && !stored.contains_all(ids))?;
        let (from_us, to_us) = scope.ledger.times_around(&source, ids).into_inner();
        let since = from_us.wall().max(survey.kept_from);
        let until = (to_us.wall() + Millis(1)).min(survey.now);
        let (kind, sources) = (FetchKind::Trades, vec![source.to_string()]);
        let plan = FetchPlan { kind, sources, since, until, ..FetchPlan::default() };
        let note = note_of(&id, BY_HOLDER, &plan);
        (since < until).then_some(ImportNote {
            phase: Some(ImportPhase::Open),
            fetch: Some(plan),
            ..note
        })
    }))
}
