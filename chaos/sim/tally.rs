//! Coverage counters, which show that faults had an effect and that rare states were reached.
//!
//! A fault counts only if it has an effect, such as a dropped message, a lost write or a delayed sync. A rare state
//! counts when it is observed in the log or at a sink. A large batch of seeds fails unless it reaches every entry of
//! [`FAULTS`] and [`RARE_STATES`].

use std::collections::BTreeMap;
use std::time::Duration;

/// The kinds of faults, each with the effect that it must have to be counted as covered.
pub const FAULTS: &[(&str, &str)] = &[
    ("crash_unsynced_lost", "a node died and lost changes that were not synced"),
    ("crash_torn", "a node died and its last write is on the medium in part"),
    ("crash_sectors", "a node died and any sectors of what was not synced are there"),
    ("crash_kept", "a node was killed and the machine wrote everything later"),
    ("crash_leader", "the node that led died"),
    ("crash_all", "all nodes were dead at once"),
    ("crash_again", "a node died within 300 ms of its start"),
    ("store_lost", "a node started without its materialised machine"),
    ("store_old", "a node started with the store as last flushed, behind its log"),
    ("node_stopped", "a node was stopped in order and handed its leadership over"),
    ("node_frozen", "a node stood still and something waited for it"),
    ("worker_frozen", "a worker stood still and polls were held up"),
    ("worker_crash", "a worker died with changes that were not synced"),
    ("worker_killed", "a worker was killed, its disk written later"),
    ("worker_stopped", "a worker was stopped in order"),
    ("region_lost", "node and worker of a region died together"),
    ("region_cut", "a message of a region cut from both others was dropped"),
    ("link_cut", "a message between two regions was dropped, the third saw both"),
    ("one_way_cut", "a message was dropped in one direction only"),
    ("node_cut", "a node lost its peers while its region went on"),
    ("control_cut", "a worker lost all nodes while its peers saw it"),
    ("data_cut", "a worker lost the other workers while all nodes saw it"),
    ("hidden_region", "a message was dropped of a region whose worker still reached other nodes"),
    ("left_alone", "a message was dropped between an isolated holder and its followers"),
    ("left_behind", "a message was dropped of a holder without nodes, or between its followers"),
    ("flapping", "a link was cut and mended three times within seconds"),
    ("loss", "a message was dropped at random"),
    ("lost_answers", "a call was carried out and its answer dropped"),
    ("slow_link", "a message took half a second and more"),
    ("reorder", "a message overtook an earlier one"),
    ("doubled", "a call was delivered twice"),
    ("transfer", "leadership was handed to a node named by an operator"),
    ("snapshot", "a snapshot was built on demand"),
    ("wall_step", "a wall clock jumped by seconds or minutes"),
    ("clock_rate", "a clock's rate changed, within what is tolerated"),
    ("clock_slewed", "a time daemon slewed a clock by 8 to 10 %"),
    ("clock_wild", "a worker's or node's clock ran beyond what is tolerated"),
    ("disk_slow", "syncs took 20 to 700 ms"),
    ("disk_hung", "a sync took 15 s and more"),
    ("disk_stalled", "a sync took a second and more"),
    ("disk_full", "a write failed for want of room"),
    ("disk_broken", "a process stopped since its disk failed"),
    ("venue_silent", "a region received nothing from the venue"),
    ("history_down", "a request to the venue's history failed"),
    ("streams_silent", "the venue's streams carried no trades"),
    ("history_forgotten", "the venue stopped listing its older trades"),
    ("disk_wiped", "a worker's disk was replaced with an empty one"),
    ("node_disk_restored", "a node's disk was restored to an earlier state"),
    ("node_restored_twice", "a restored node's disk was restored to another earlier state"),
    ("host_slept", "a host slept, so that its oscillator stopped"),
    ("worker_disk_restored", "a worker's disk was restored to an earlier state"),
    ("vacancy_reported", "a scope stayed vacant, and had a request or a notice"),
    ("symbol_omitted", "a worker was configured without a symbol that the others have"),
    ("pair_removed", "a running worker was assigned its scopes without one pair"),
    ("pair_unsubscribed", "a feed dropped a removed pair while it kept the others"),
    ("pair_returned", "a running worker was assigned a removed pair again"),
    ("imported", "a batch of old trades was imported"),
    ("import_reverted", "an import was reverted"),
    ("late_joiner", "a worker first started long after the others"),
    ("bit_flip", "one bit of a table file was flipped"),
    ("clock_jump", "a worker's wall clock jumped by two days"),
    ("application_killed", "a candidate for the application scope was killed"),
    ("application_frozen", "a candidate stood still and polls were held up"),
    ("application_cut", "a message between a candidate and the nodes was dropped"),
    ("application_left", "a candidate stopped cleanly"),
    ("pager_failed", "a call to a person failed"),
    ("pager_answer_lost", "a call was taken and its answer lost"),
    ("old_token_shown", "a stopped holder's write was shown to a sink"),
    ("hasty_grant", "a controller asked for a grant before its time"),
    ("asked_twice", "an operator asked again with the same key after an unknown outcome"),
];

/// The rare states in which bugs are likely, each with its description.
pub const RARE_STATES: &[(&str, &str)] = &[
    ("grant_first", "a scope's first grant"),
    ("grant_after_run_out", "a grant after a lease had expired"),
    ("regrant", "the assigned region was granted anew"),
    ("regrant_undone", "a regrant under way was rolled back"),
    ("handover", "a holder handed its lease over"),
    ("released", "a holder gave its lease back"),
    ("withheld_reserved", "a renewal did not extend a lease since a token was reserved"),
    ("withheld_stalled", "a renewal did not extend a lease for want of progress"),
    ("renewal_too_late", "a renewal came after its session had expired"),
    ("promotion_done", "a promotion ended done"),
    ("promotion_rolled_back", "a promotion was rolled back"),
    ("rolled_back_past_reserve", "a promotion was rolled back with its token reserved"),
    ("promotion_superseded", "a promotion was superseded after its grant"),
    ("promotion_denied", "a promotion was denied"),
    ("promotion_cancelled", "a promotion was cancelled"),
    ("promotion_expired", "a promotion was not approved in time"),
    ("promotion_void", "the approved facts changed"),
    ("promotion_across_leaders", "a promotion's steps were driven by two leaders"),
    ("done_switchover", "a switchover was done"),
    ("done_failover", "a failover was done"),
    ("done_emergency", "an emergency was done"),
    ("by_controller", "the controller asked by itself and it was done"),
    ("unsealed_sink", "a sink could not be reached for its seal"),
    ("tail_fetched", "a candidate fetched records from a sealed sink"),
    ("fork_kept", "records were cut into a fork"),
    ("written_apart", "a region without a cluster went on for its own readers"),
    ("fenced_write", "a sink rejected a write for its token"),
    ("late_write", "a write came after its lease's end"),
    ("snapshot_installed", "a node took a snapshot from a peer"),
    ("leader_change", "leadership moved"),
    ("same_term_other_leader", "a term passed without a leader"),
    ("region_isolated", "a region was marked isolated"),
    ("region_reconciling", "a region was marked reconciling"),
    ("paused", "a scope was paused"),
    ("went_in_silence", "fewer people were enough since the others did not answer"),
    ("glass_broken", "one person moved a scope alone"),
    ("review_signed", "a user signed the review of a break-glass promotion"),
    ("roster_changed", "the roster got an entry while workers ran"),
    ("signature_dropped", "a waiting request lost a signature with its key or its user"),
    ("reconciled", "a fork was merged"),
    ("key_answered_again", "a command was answered from the request table"),
    ("unknown_outcome", "an operation's outcome was unknown to its client"),
    ("forwarded", "a command travelled through another node to the leader"),
    ("barred_session", "a worker's new boot barred its older one"),
    ("application_moved", "the application's program started in another region"),
    ("trades_lost", "trades that no region and no venue had were recorded as lost"),
    ("complete_candles", "a candle served as complete was compared with the venue's list"),
    ("complete_factors", "a factor row served as complete was compared with the venue's list"),
    ("complete_table_candles", "a complete candle in a table was compared with the venue's list"),
    ("histories_met", "two nodes whose states differed exchanged a message"),
    ("loss_reported", "a restore lost a committed entry, and an incident reported that"),
    ("restore_harmless", "a node was restored while another was away, and nothing was lost"),
];

/// The general counters that a batch prints in its summary.
pub const SUMMARY_COUNTERS: &[&str] = &[
    "crashes",
    "calls_of_the_dead",
    "leaderships",
    "grants",
    "acknowledged",
    "reads",
    "api_operations",
    "visible_writes",
    "promises_checked",
    "notified",
    "checker_gave_up",
    "promotions",
];

/// A run's coverage: event counts by name, and the minimum of each measured value by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally(pub BTreeMap<&'static str, u64>, pub BTreeMap<&'static str, u64>);

impl Tally {
    pub fn add(&mut self, name: &'static str, n: u64) {
        *self.0.entry(name).or_default() += n;
    }

    /// Records `value` if it is the lowest so far for this name.
    pub fn record_min(&mut self, name: &'static str, value: u64) {
        let known = self.1.entry(name).or_insert(value);
        *known = (*known).min(value);
    }

    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    pub fn merge(&mut self, other: &Self) {
        for (name, n) in &other.0 {
            self.add(name, *n);
        }
        for (name, n) in &other.1 {
            self.record_min(name, *n);
        }
    }

    /// Returns the kinds of faults and the rare states that were never reached.
    pub fn unreached(&self) -> Vec<&'static str> {
        let all = FAULTS.iter().chain(RARE_STATES).map(|(name, _)| *name);
        all.filter(|name| self.get(name) == 0).collect()
    }
}

/// Returns the name of the counter for a sync that is delayed by `extra_delay`.
pub(crate) fn slow_disk_counter(extra_delay: Duration) -> &'static str {
    match extra_delay.as_secs() {
        0 => "disk_slow",
        1..15 => "disk_stalled",
        _ => "disk_hung",
    }
}
