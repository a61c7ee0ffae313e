//! The warm tier: one-minute candles, written by one holder per epoch and replicated to the other regions.
//!
//! [`feeder`] reads trades from the event log, [`candle`] aggregates them, and [`store`] keeps the result. Longer
//! candles and factors are derived at query time.

pub mod batch;
pub mod cache;
pub mod candle;
pub mod candles;
pub mod damage;
pub mod extent;
pub mod feeder;
pub mod followed_symbols;
pub mod isolated_rows;
pub mod reconcile;
pub mod retention;
mod schedule;
pub mod store;
pub mod union;
pub mod validator;

use crate::storage::event_log::EventLogError;
use crate::tiers::context::{AssembledScope, TierContext};
use crate::tiers::coverage::REFILLS_MAX;
use candles::CandleStoreHandle;
use cryptorun_core::model::slo::Objective;
use feeder::Feeder;
use followed_symbols::FollowedSymbols;
use std::sync::Arc;
use tokio::sync::mpsc;
use validator::CandleValidator;

pub(crate) fn assemble(
    context: &TierContext<'_>,
    candles: &CandleStoreHandle,
    archive: Option<Arc<dyn retention::CandleArchive>>,
) -> Result<AssembledScope, EventLogError> {
    let TierContext { settings, id, sources, .. } = *context;
    let (session, scope, region) =
        (Arc::clone(context.session), id.clone(), settings.region.clone());
    let clock = Box::new(move || session.clock_state(&scope, &region));
    let (refills, refilled) = mpsc::channel(REFILLS_MAX);
    let (consumer, history) = (context.log.consumer(&id.to_string())?, Arc::clone(context.history));
    let (prover, stored) = (context.prover(), candles.clone());
    let feeder = Feeder::new(consumer, sources.clone(), prover, stored, history, refilled, clock)
        .with_archive(archive);
    let followed = Arc::new(FollowedSymbols::new(sources.clone()));
    let (store, interval) = (Arc::new(candles.clone()), settings.seal_every);
    Ok(AssembledScope {
        scope_job: context.scope_job(feeder, interval, None),
        validator: Some(Arc::new(CandleValidator::new(context, candles.clone(), followed))),
        coverage: Some(context.covered_scope(store, refills, interval, Objective::WarmLag)),
        jobs: Vec::new(),
    })
}
