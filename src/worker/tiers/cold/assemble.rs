//! Builds a cold scope from its components.

use super::closed::ClosedCandles;
use super::copier::Copier;
use super::folder::Folder;
use super::replica::TableReplica;
use super::samples::SampleCursors;
use super::scope::ColdScope;
use super::validator::TableValidator;
use super::versions::SharedVersionStore;
use super::writer::TableWriter;
use crate::storage::event_log::EventLogError;
use crate::storage::fenced_log::fence::Sink;
use crate::supervisor::job;
use crate::tiers::context::{AssembledScope, TierContext};
use crate::tiers::coverage::REFILLS_MAX;
use crate::tiers::warm::candles::CandleStoreHandle;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::machine::diagnose::CLOCK_QUARANTINE_MS;
use cryptorun_core::model::slo::Objective;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::{BootTime, Clock};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Assembles a cold scope, and returns it with its tables. `warm` is the warm scope of the same group, whose closed
/// candles are archived too.
pub(crate) fn assemble(
    context: &TierContext<'_>,
    versions: &SharedVersionStore,
    folder: &Arc<Folder>,
    warm: Option<(&Sink, &CandleStoreHandle)>,
) -> Result<(AssembledScope, Arc<TableReplica>), EventLogError> {
    let TierContext { settings, id, sources, session, sink, .. } = *context;
    let host_clock = Arc::clone(&context.platform.clock);
    let clock: Arc<dyn Clock> = Arc::new(TableClock { host_clock, session: Arc::clone(session) });
    let cold = ColdScope::new(
        id.clone(),
        Arc::clone(folder),
        versions.clone(),
        Arc::clone(context.regions),
    );
    let cold = Arc::new(cold.with_location_check(make_bucket_residency_check(context)));
    context.results.supervise(&cold.tasks);
    let copier = Copier::new(Arc::clone(&cold), settings.copy_rate);
    let every = settings.sync_every;
    let replica =
        TableReplica::new(sink.clone(), copier.clone(), session.clone(), clock.clone(), every);
    let replica = Arc::new(replica);
    let closed = warm.map(|(sink, candles)| {
        ClosedCandles::new(sink.clone(), candles.clone(), session.clone(), sources.clone())
    });
    let consumer = context.log.consumer(&id.to_string())?;
    let ((refills, refilled), keep) =
        (mpsc::channel(REFILLS_MAX), settings.replaced_file_retention);
    let mut writer =
        TableWriter::new(consumer, sources.clone(), copier.clone(), clock.clone(), closed, keep)
            .with_repairs(refilled, Arc::clone(session))
            .with_proofs(context.prover());
    if settings.csv {
        // At the default commit interval, this delay lets a day be compacted before it is copied to CSV.
        writer = writer.with_csv(settings.commit_every * 30);
    }
    let publisher = Arc::clone(&replica);
    let mut jobs = vec![job("tables", |stop| publisher.run(stop))];
    let (samples, sampler) = SampleCursors::assemble(context, Arc::clone(&clock));
    writer = writer.with_samples(samples);
    jobs.push(sampler);
    jobs.extend(super::funding::jobs(context, &cold, &clock));
    jobs.push(super::fetch::job(context, cold));
    let validator = TableValidator {
        sink: sink.clone(),
        replica: Arc::clone(&replica),
        peers: context.peer_replicas(),
        results: Arc::clone(&context.results),
    };
    let (store, interval) = (Arc::new(versions.clone()), settings.commit_every);
    let scope = AssembledScope {
        scope_job: context.scope_job(writer, interval, Some(copier)),
        validator: Some(Arc::new(validator)),
        coverage: Some(context.covered_scope(store, refills, interval, Objective::ColdLag)),
        jobs,
    };
    Ok((scope, replica))
}

/// Returns a function that gives an error message if the scope's data residency rule forbids the region of the
/// configured S3 bucket.
fn make_bucket_residency_check(
    context: &TierContext<'_>,
) -> impl Fn() -> Option<String> + Send + Sync + use<> {
    let (session, id) = (Arc::clone(context.session), context.id.clone());
    let bucket = context.settings.bucket_region.clone();
    move || {
        let bucket = bucket.as_ref()?;
        let home = session.directive(&id)?.residency.filter(|home| home.as_str() != bucket)?;
        Some(format!(
            "{id} must stay in {home}, and the bucket is in {bucket}: use one in {home}, and set cold.s3.region"
        ))
    }
}

/// The clock that dates versions and quotes: cluster time, capped so that it is never far ahead of the venues' time.
/// Version times only increase, so one version dated in the future would shift all later ones.
struct TableClock {
    host_clock: Arc<dyn Clock>,
    session: Arc<SessionState>,
}

impl Clock for TableClock {
    fn wall(&self) -> WallTime {
        let latest = self.session.venue_time().map(|at| WallTime(at.0 + CLOCK_QUARANTINE_MS));
        self.session.cluster_time().min(latest.unwrap_or(WallTime(u64::MAX)))
    }

    fn boot(&self) -> BootTime {
        self.host_clock.boot()
    }

    fn raw(&self) -> Duration {
        self.host_clock.raw()
    }
}
