//! Declarations of all metrics, and their rendering for Prometheus. `docs/metrics.md` describes them for operators.
//!
//! Invariants:
//! 1. Every family is rendered with its help and type from startup. A counter without labels starts at 0, so that its
//!    first increase is visible.
//! 2. The same values always render to the same bytes.
//! 3. A family holds at most `SERIES_MAX` series. Label values must come from enums and configured names, never from
//!    the network; a mistake drops samples instead of exhausting memory.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
pub use prometheus_text::CONTENT_TYPE;

use crate::lock;

/// Maximum series per family. Normal use needs dozens (tiers × regions × sources), so reaching this indicates a bad
/// label.
const SERIES_MAX: usize = 1000;

macro_rules! families {
    ($($(#[doc = $help:literal])+ $kind:ident $field:ident = $name:literal [$($label:literal),*];)*) => {
        /// All metric families. Clones are cheap and share their values.
        #[derive(Clone)]
        pub struct Metrics {
            $($(#[doc = $help])+ pub $field: $kind<{ <[&str]>::len(&[$($label),*]) }>,)*
            collectors: Arc<Mutex<Vec<Collector>>>,
            dropped: Arc<AtomicU64>,
            registry: Arc<Registry>,
        }

        /// The name, kind and labels of every family, in rendering order.
        pub const DECLARED: &[(&str, &str, &[&str])] =
            &[$(($name, stringify!($kind), &[$($label),*])),*];

        impl Metrics {
            pub fn new() -> Self {
                let (mut registry, dropped) = (Registry::default(), Arc::default());
                Self {
                    $($field: Family::register(
                        &mut registry, $name, concat!($($help),+), [$($label),*], &dropped,
                    ),)*
                    collectors: Arc::default(),
                    dropped,
                    registry: Arc::new(registry),
                }
            }
        }
    };
}

families! {
    /// Age of the newest data applied in a region, by the source it came from.
    Gauge replication_lag_seconds = "cryptorun_replication_lag_seconds" ["tier", "region", "source"];
    /// Fraction of the expected trades or files of a tier that a region is missing.
    Gauge missing_ratio = "cryptorun_missing_ratio" ["tier", "region"];
    /// Number of recent trades that a region is missing and can still fetch.
    Gauge missing_trades = "cryptorun_missing_trades" ["region"];
    /// 1 while a venue reports maintenance to a region's worker.
    Gauge venue_maintenance = "cryptorun_venue_maintenance" ["region", "venue"];
    /// Time remaining in a pause of REST requests that a venue asked for.
    Gauge venue_rest_paused_seconds = "cryptorun_venue_rest_paused_seconds" ["region", "venue"];
    /// Pairs that a venue does not currently stream, by cause: unlisted, delisted, suspended, refused or book.
    Gauge pairs_set_aside = "cryptorun_pairs_set_aside" ["region", "venue", "cause"];
    /// Missing trades that the venue's history could not supply.
    Counter trades_lost_total = "cryptorun_trades_lost_total" ["region", "venue"];
    /// Cache reads, by outcome: hit or miss.
    Counter cache_reads_total = "cryptorun_cache_reads_total" ["tier", "region", "outcome"];
    /// Bytes appended to a region's event log.
    Counter event_bytes_total = "cryptorun_event_bytes_total" ["region"];
    /// Bytes that a region sent to another region to fill gaps in its events.
    Counter hot_sent_bytes_total = "cryptorun_hot_sent_bytes_total" ["region", "to"];
    /// Fraction of the event log's size limit that is retained for consumers.
    Gauge event_log_fill_ratio = "cryptorun_event_log_fill_ratio" ["region"];
    /// Bytes of the event log that a scope or broker has not acknowledged.
    Gauge event_log_backlog_bytes = "cryptorun_event_log_backlog_bytes" ["region", "consumer"];
    /// Bytes of the event log that a scope or broker skipped because it was too far behind.
    Counter event_log_skipped_bytes_total = "cryptorun_event_log_skipped_bytes_total" ["region", "consumer"];
    /// Age of the oldest trade that a broker has not yet accepted.
    Gauge fanout_lag_seconds = "cryptorun_fanout_lag_seconds" ["region", "broker"];
    /// 1 while a validation check of a region's copy fails.
    Gauge check_failing = "cryptorun_check_failing" ["tier", "group", "region", "check"];
    /// History files found damaged or missing, and those repaired, by outcome.
    Counter history_files_total = "cryptorun_history_files_total" ["group", "region", "outcome"];
    /// Repairs of stored data, by the part that was damaged.
    Counter repairs_total = "cryptorun_repairs_total" ["region", "scope", "part"];
    /// 1 after a region rejoins or forks are merged, until the region's copy has passed its data checks.
    Gauge enhanced_alerting = "cryptorun_enhanced_alerting" ["tier", "group", "region"];
    /// 1 while a link's delivery delay is above its `lag_threshold_ms`.
    Gauge link_lagging = "cryptorun_link_lagging" ["tier", "region", "source"];
    /// Time since a service level objective was breached; 0 while the objective is met.
    Gauge slo_breach_seconds = "cryptorun_slo_breach_seconds" ["objective", "region"];
    /// Duration of the last finished breach of a service level objective.
    Gauge slo_recovery_seconds = "cryptorun_slo_recovery_seconds" ["objective", "region"];
    /// Promotion steps executed.
    Counter replication_plan_steps_total = "cryptorun_replication_plan_steps_total" ["tier", "from", "to"];
    /// Promotion steps that failed.
    Counter replication_step_failures_total = "cryptorun_replication_step_failures_total" ["tier", "from", "to", "reason"];
    /// Consistency checks that found a difference.
    Counter data_consistency_errors_total = "cryptorun_data_consistency_errors_total" ["check"];
    /// Records quarantined and hidden from readers.
    Counter quarantine_total = "cryptorun_quarantine_total" ["tier", "region", "kind"];
    /// Health of a region from 0 to 1: the lowest of its heartbeat, network, disk, error and feed scores.
    Gauge region_health_score = "cryptorun_region_health_score" ["region"];
    /// Round-trip time between two regions over an open connection.
    Gauge cross_region_rtt_seconds = "cryptorun_cross_region_rtt_seconds" ["from", "to"];
    /// Offset of a region's clock: the smallest of the offsets that the other regions measure.
    Gauge clock_offset_seconds = "cryptorun_clock_offset_seconds" ["region"];
    /// Number of confirmed diagnoses, by class and severity.
    Gauge diagnoses = "cryptorun_diagnoses" ["class", "severity"];
    /// 1 for each open page or ticket of the cluster. One incident has one series.
    Gauge open_alerts = "cryptorun_open_alerts" ["subject", "severity"];
    /// Share of a venue's pairs with recent proven candles, in the best copy of a warm scope.
    Gauge fresh_pairs_ratio = "cryptorun_fresh_pairs_ratio" ["group", "venue"];
    /// Unix time at which a job's last finished run started.
    Gauge job_last_start = "cryptorun_job_last_start_timestamp_seconds" ["group"];
    /// Unix time of a job's last success; 0 if there was none.
    Gauge job_last_success = "cryptorun_job_last_success_timestamp_seconds" ["group"];
    /// Exit code of a job's last run; -1 if its last period was skipped.
    Gauge job_last_exit_code = "cryptorun_job_last_exit_code" ["group"];
    /// Writes rejected because their fencing token was stale.
    Counter fenced_writes_total = "cryptorun_fenced_writes_total" ["tier", "region"];
    /// Epoch of a scope's current fencing token.
    Gauge authority_epoch = "cryptorun_authority_epoch" ["tier", "group"];
    /// Time until a scope's lease expires unless it is renewed.
    Gauge lease_remaining_seconds = "cryptorun_lease_remaining_seconds" ["tier", "group"];
    /// Seconds of data that a region is missing and that the primary is known to have had.
    Gauge behind_seconds = "cryptorun_behind_seconds" ["tier", "group", "region"];
    /// Age of a scope's oldest open review; 0 if there is none.
    Gauge review_age_seconds = "cryptorun_review_age_seconds" ["tier", "group"];
    /// Number of human approvals that an open request still needs.
    Gauge people_missing = "cryptorun_people_missing" ["tier", "group"];
    /// Notifications whose delivery is failing, by driver.
    Gauge calls_failing = "cryptorun_calls_failing" ["driver"];
    /// 1 while the cluster has a roster, so that approvals must be signed.
    Gauge signed_approvals = "cryptorun_signed_approvals" [];
    /// Number of additional approvers with a key that the roster needs before every request can be approved.
    Gauge roster_approvers_missing = "cryptorun_roster_approvers_missing" [];
    /// Recoveries from lost keys that take effect unless an approver denies them.
    Gauge roster_recoveries_pending = "cryptorun_roster_recoveries_pending" [];
    /// Number of the roster entry that a worker has pinned; 0 if there is none.
    Gauge roster_entry = "cryptorun_roster_entry" [];
    /// 1 while a worker refuses the cluster's roster.
    Gauge roster_refused = "cryptorun_roster_refused" [];
    /// 1 while a worker refuses a scope's latest move, because the roster does not allow it.
    Gauge move_refused = "cryptorun_move_refused" ["scope"];
    /// 1 while a region is drained, which suppresses its alerts.
    Gauge region_drained = "cryptorun_region_drained" ["region"];
    /// 1 while a region has no quorum and queues its changes.
    Gauge partition_mode = "cryptorun_partition_mode" ["region"];
    /// Time since a scope's holder last reported progress.
    Gauge no_progress_seconds = "cryptorun_no_progress_seconds" ["tier", "group"];
    /// Time since the start of the worker's last complete backup.
    Gauge backup_age_seconds = "cryptorun_backup_age_seconds" ["region"];
    /// Time since the start of the worker's last complete backup of a scope; infinite if there is none.
    Gauge scope_backup_age_seconds = "cryptorun_scope_backup_age_seconds" ["region", "tier", "group"];
    /// Files of the worker's last complete backup that a verification found damaged.
    Gauge backup_damaged_files = "cryptorun_backup_damaged_files" ["region"];
    /// Bytes that this process can still write to the volume of its data folder.
    Gauge disk_free_bytes = "cryptorun_disk_free_bytes" [];
    /// Size of the volume of this process's data folder.
    Gauge disk_size_bytes = "cryptorun_disk_size_bytes" [];
    /// Unix time at which this process's certificate expires, by identity class.
    Gauge certificate_expiry_seconds = "cryptorun_certificate_expiry_seconds" ["class"];
    /// Unix time at which a credential expires: this process's certificate, or the earliest CA or revocation list.
    Gauge credential_expiry_seconds = "cryptorun_credential_expiry_seconds" ["kind"];
    /// 1 during the last 30 days before a credential expires, or the last third of a shorter lifetime.
    Gauge credential_renewal_due = "cryptorun_credential_renewal_due" ["kind"];
    /// Connections refused before their first request.
    Counter tls_refused_total = "cryptorun_tls_refused_total" ["reason"];
    /// Worker session renewals, by outcome: answered at the first attempt, retried, or lost.
    Counter renewals_total = "cryptorun_renewals_total" ["outcome"];
    /// Forwarded commands that the leader rejected.
    Counter forwards_refused_total = "cryptorun_forwards_refused_total" ["reason"];
    /// Admin API responses, by status class.
    Counter api_answers_total = "cryptorun_api_answers_total" ["class"];
    /// Times that a node's state differed from the leader's.
    Counter state_divergence_total = "cryptorun_state_divergence_total" [];
    /// Samples dropped because a family already held its limit of series.
    Counter metric_series_dropped_total = "cryptorun_metric_series_dropped_total" [];
}

type Collector = Box<dyn Fn(&Metrics) + Send + Sync>;

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Registers a callback that runs before each rendering, to export values that are tracked elsewhere.
    pub fn on_render(&self, collect: impl Fn(&Metrics) + Send + Sync + 'static) {
        lock(&self.collectors).push(Box::new(collect));
    }

    /// Exports the size and the free space of the volume that holds `folder`.
    pub fn export_disk(&self, folder: std::path::PathBuf) {
        self.on_render(move |metrics| {
            if let Ok(volume) = rustix::fs::statvfs(&folder) {
                let bytes = |blocks: u64| blocks as f64 * volume.f_frsize as f64;
                metrics.disk_free_bytes.set([], bytes(volume.f_bavail));
                metrics.disk_size_bytes.set([], bytes(volume.f_blocks));
            }
        });
    }

    /// Drops the callbacks registered with [`Self::on_render`], and with them everything that they captured.
    pub fn clear_collectors(&self) {
        let collectors = std::mem::take(&mut *lock(&self.collectors));
        drop(collectors);
    }

    /// Runs the callbacks registered with [`Self::on_render`], then renders all metrics in the Prometheus text format.
    pub fn render(&self) -> String {
        for collect in lock(&self.collectors).iter() {
            collect(self);
        }
        self.metric_series_dropped_total.record([], self.dropped.load(Ordering::Relaxed));
        let mut page = String::with_capacity(8 * 1024);
        // Writing to a string cannot fail.
        let _ = prometheus_text::encode(&mut page, &self.registry);
        page
    }
}

/// A metric that can increase or decrease, with `N` labels.
pub type Gauge<const N: usize> = Family<f64, N>;

/// A metric that only increases during the process's lifetime, with `N` labels.
pub type Counter<const N: usize> = Family<u64, N>;

/// The series of one metric. The library's own family has no limit and no order, and is not rendered while it is empty.
#[derive(Clone, Debug)]
pub struct Family<V, const N: usize> {
    labels: [&'static str; N],
    series: Arc<Mutex<BTreeMap<[String; N], V>>>,
    /// Samples dropped at the series limit, shared by all families.
    dropped: Arc<AtomicU64>,
}

impl<const N: usize> Gauge<N> {
    pub fn set(&self, labels: [&str; N], value: f64) {
        self.update(labels, |_| value);
    }

    /// Removes a series whose subject no longer exists, such as a released lease or a removed region.
    pub fn remove(&self, labels: [&str; N]) {
        lock(&self.series).remove(&labels.map(str::to_owned));
    }

    /// Removes all series, so that the caller can set the complete current set.
    pub fn clear(&self) {
        lock(&self.series).clear();
    }

    pub fn get(&self, labels: [&str; N]) -> Option<f64> {
        lock(&self.series).get(&labels.map(str::to_owned)).copied()
    }
}

impl<const N: usize> Counter<N> {
    pub fn inc(&self, labels: [&str; N]) {
        self.add(labels, 1);
    }

    pub fn add(&self, labels: [&str; N], by: u64) {
        self.update(labels, |count| count.saturating_add(by));
    }

    /// Sets the counter to a total that is counted elsewhere. A total below the current value is ignored.
    pub fn record(&self, labels: [&str; N], total: u64) {
        self.update(labels, |count| count.max(total));
    }

    pub fn get(&self, labels: [&str; N]) -> u64 {
        lock(&self.series).get(&labels.map(str::to_owned)).copied().unwrap_or(0)
    }
}

impl<V: Sample, const N: usize> Family<V, N> {
    fn register(
        registry: &mut Registry,
        name: &str,
        help: &str,
        labels: [&'static str; N],
        dropped: &Arc<AtomicU64>,
    ) -> Self {
        let family = Self { labels, series: Arc::default(), dropped: Arc::clone(dropped) };
        if N == 0 && V::TYPE == MetricType::Counter {
            family.update(labels, |zero| zero);
        }
        // The library appends the suffix and the full stop.
        let (name, help) = (name.trim_end_matches("_total"), help.trim().trim_end_matches('.'));
        registry.register(name, help, family.clone());
        family
    }

    fn update(&self, labels: [&str; N], change: impl FnOnce(V) -> V) {
        let (mut series, key) = (lock(&self.series), labels.map(str::to_owned));
        if series.len() < SERIES_MAX || series.contains_key(&key) {
            let value = series.entry(key).or_default();
            *value = change(*value);
        } else {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl<V: Sample, const N: usize> EncodeMetric for Family<V, N> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        lock(&self.series).iter().try_for_each(|(values, sample)| {
            let labels: Vec<_> = self.labels.into_iter().zip(values).collect();
            sample.encode(encoder.encode_family(&labels)?)
        })
    }

    fn metric_type(&self) -> MetricType {
        V::TYPE
    }
}

/// The value of a series.
pub trait Sample: Copy + Default + fmt::Debug + Send + 'static {
    const TYPE: MetricType;

    fn encode(self, encoder: MetricEncoder<'_>) -> fmt::Result;
}

impl Sample for u64 {
    const TYPE: MetricType = MetricType::Counter;

    fn encode(self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_counter::<NoLabelSet, _, u64>(&self, None)
    }
}

impl Sample for f64 {
    const TYPE: MetricType = MetricType::Gauge;

    fn encode(self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        // Scripts compare a flag with `1`, which a float would render as `1.0`.
        let whole = self as i64;
        if whole as f64 == self {
            encoder.encode_gauge(&whole)
        } else {
            encoder.encode_gauge(&self)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_metrics_are_declared_with_their_labels() {
        let required: [(&str, &[&str]); 7] = [
            ("cryptorun_replication_lag_seconds", &["tier", "region", "source"]),
            ("cryptorun_replication_plan_steps_total", &["tier", "from", "to"]),
            ("cryptorun_replication_step_failures_total", &["tier", "from", "to", "reason"]),
            ("cryptorun_data_consistency_errors_total", &["check"]),
            ("cryptorun_quarantine_total", &["tier", "region", "kind"]),
            ("cryptorun_region_health_score", &["region"]),
            ("cryptorun_cross_region_rtt_seconds", &["from", "to"]),
        ];
        for (name, labels) in required {
            let found = DECLARED.iter().find(|(declared, ..)| *declared == name);
            assert_eq!(found.map(|(_, _, labels)| *labels), Some(labels), "{name}");
        }
        for (name, kind, _) in DECLARED {
            assert_eq!(*kind == "Counter", name.ends_with("_total"), "{name} is a {kind}");
        }
    }

    #[test]
    fn every_family_is_on_the_page_before_its_first_sample() {
        let page = Metrics::new().render();
        for (name, kind, _) in DECLARED {
            let kind = kind.to_lowercase();
            assert_eq!(page.matches(&format!("# HELP {name} ")).count(), 1, "{name}");
            assert_eq!(page.matches(&format!("# TYPE {name} {kind}\n")).count(), 1, "{name}");
        }
    }

    #[test]
    fn a_page_shows_values_in_a_stable_order_with_labels_escaped() {
        let metrics = Metrics::new();
        metrics.region_health_score.set(["us-west-2"], 0.25);
        metrics.region_health_score.set(["eu\"west\\1\n"], 1.0);
        metrics.backup_age_seconds.set(["us-east-1"], f64::INFINITY);
        metrics.quarantine_total.add(["warm", "us-east-1", "gap"], 3);
        let page = metrics.render();
        let values: Vec<&str> = page.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            values,
            [
                r#"cryptorun_quarantine_total{tier="warm",region="us-east-1",kind="gap"} 3"#,
                r#"cryptorun_region_health_score{region="eu\"west\\1\n"} 1"#,
                r#"cryptorun_region_health_score{region="us-west-2"} 0.25"#,
                r#"cryptorun_backup_age_seconds{region="us-east-1"} +Inf"#,
                "cryptorun_state_divergence_total 0",
                "cryptorun_metric_series_dropped_total 0",
            ]
        );
        assert_eq!(page, metrics.render());
    }

    #[test]
    fn a_family_holds_a_bounded_number_of_series() {
        let metrics = Metrics::new();
        for n in 0..SERIES_MAX + 5 {
            metrics.data_consistency_errors_total.inc([&n.to_string()]);
        }
        let page = metrics.render();
        let held = page.matches("\ncryptorun_data_consistency_errors_total{").count();
        assert_eq!(held, SERIES_MAX);
        assert!(page.ends_with("cryptorun_metric_series_dropped_total 5\n"));
    }

    #[test]
    fn values_counted_elsewhere_are_read_at_each_rendering() {
        let metrics = Metrics::new();
        let seen = Arc::new(AtomicU64::new(7));
        let source = Arc::clone(&seen);
        metrics.on_render(move |m| {
            m.tls_refused_total.record(["expired"], source.load(Ordering::Relaxed));
        });
        assert!(metrics.render().contains("cryptorun_tls_refused_total{reason=\"expired\"} 7\n"));
        seen.store(9, Ordering::Relaxed);
        assert!(metrics.render().contains("cryptorun_tls_refused_total{reason=\"expired\"} 9\n"));
    }
}
