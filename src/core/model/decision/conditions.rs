//! The values in a promotion's conditions: what was observed, what is required, and where the observation came from.

use crate::model::checks::{Check, CheckResult, summarize};
use crate::model::loss::format_row_count;
use crate::model::plan::Step;
use crate::model::refusal::Refusal;
use crate::model::rules::RuleId;
use crate::model::scope::{Mode, ScopeId, Tier};
use crate::model::users::OperatorId;
use crate::types::fact::{clauses, facts};
use crate::types::link_stats::Reach;
use crate::types::name::Name;
use crate::types::region::RegionName;
use crate::types::text::{FreeText, comma_list};
use crate::types::time::{Millis, WallTime};
use crate::types::token::Token;

facts! {
    /// The observed value of a condition.
    Observed {
        Unknown => "unknown";
        None => "none";
        NotTracked => "not tracked";
        Region { region: RegionName } => "{region}";
        Responds => "responds";
        Silent => "does not respond";
        CannotWrite => "cannot write";
        HoldsLease => "holds a lease";
        Released => "released its lease";
        NotLost => "not lost";
        Lost { lasting: Millis } => "lost for {lasting}";
        Stalled { lasting: Millis } => "no progress for {lasting}";
        ReadOnly { lasting: Millis } => "read-only for {lasting}";
        Reliable => "all reliable";
        Doubted { doubt: Evidence } => "{doubt}";
        Token { token: Token } => "{token}";
        Expired => "expired";
        Live { left: Millis } => "live, {left} left";
        JobRunning => "the job is running";
        NoWorker => "no live worker";
        NoStandby => "no live standby";
        Renews { worker: Name } => "{worker} renews";
        RestoreApproved => "approved";
        RestoreWaits { refusal: Box<Refusal> } => "{refusal}";
        Drained { until: WallTime, rule: RuleId } => "drained until {until} ({rule})";
        Copies { regions: Vec<RegionName> } => "{} ({})", regions.len(), comma_list(regions);
        Lag { span: Millis, tier: Tier, rows: u64 } => "{span}, {}", format_row_count(*tier, *rows);
        Age { age: Millis } => "{age}";
        Checks { results: Vec<(Check, CheckResult)>, no_feed: Vec<String> } => "{}{}", summarize(results),
            if no_feed.is_empty() { String::new() } else { format!(", no feed of {}", comma_list(no_feed)) };
        Connected => "connected";
        Isolated => "isolated";
        Reconciling { queued: u64 } => "reconciling, {queued} queued";
        Clock { offset_ms: i64 } => "{offset_ms} ms";
        ClockPastTarget { offset_ms: i64 } => "{offset_ms} ms (past its target of 100 ms)";
        ClockInQuarantine { offset_ms: i64 } => "{offset_ms} ms, in quarantine until it has been right for a minute";
        Paused { by: String, until: WallTime, reason: FreeText } => "by {by} until {until}: {}", reason.raw();
        Mode { mode: Mode } => "{mode}";
        Moves { in_last_day: u32, cooldown_left: Millis } =>
            "{in_last_day} automatic moves in 24 h, {cooldown_left} of cooldown left";
        Approvals { has: u32, needs: u32, users: Vec<OperatorId> } =>
            "{has} of {needs} ({})", if users.is_empty() { "nobody yet".to_owned() } else { comma_list(users) };
    }

    /// The required value of a condition, in words that follow "needs".
    Required {
        None => "none";
        Nothing => "nothing (for information)";
        InPlace => "any: granted in place";
        OtherRegion { than: RegionName } => "a region other than {than}";
        WorkingHolder => "a working holder";
        Lost { over: Millis } => "a holder lost for over {over}";
        LostOrStalled { over: Millis } => "a holder lost or stalled for over {over}";
        ReleasedOrLost { over: Millis } => "a released lease, or a holder lost for over {over}";
        ReliableObservers => "correct clocks and no suspended node";
        Token { at_most: Token } => "at most {at_most}";
        LiveLease => "a live lease";
        ExpiredLease => "an expired lease";
        IdleJob => "none: a job moves between two runs";
        Worker { within: Millis } => "a worker renewed within {within}";
        Standby { within: Millis } => "a standby renewed within {within}";
        RestoreApproved => "approval, and expired old leases";
        NotDrained => "a target that is not drained";
        Copies { at_least: usize } => "at least {at_least}";
        Lag { below: Millis } => "< {below} and known";
        OldOrBehind { age: Millis, lag: Millis } => "over {age}, or a lag that is unknown or at least {lag}";
        NoBlockingFailure => "no blocking failure";
        Connected => "connected";
        Clock { within_ms: u64 } => "within {within_ms} ms";
        ActiveMode => "approve or auto";
        AnyMode => "any mode, for a user's request";
        Moves { below: u32, cooldown: Millis } => "fewer than {below} moves, and {cooldown} since the last";
        Approvals { count: u32 } => "{count}";
    }

    /// The origin of an observed value.
    Source {
        Log => "the log";
        Policy => "policy";
        Approvals => "approvals";
        Renewals => "renewals";
        RenewalsOf { region: RegionName } => "renewals of {region}";
        Regions => "the regions' reports";
        Observers => "the observing regions' reports";
        Sinks => "the sinks' reports";
        LastReports { holder: RegionName } => "last reports of {holder} and its peers";
        LastBatch { region: RegionName } => "seal time of the last batch in {region}";
        Checks { region: RegionName } => "checks in {region}";
        Diagnosis { evidence: Vec<Evidence> } => "{}", clauses(evidence);
    }

    /// An unmet condition that its observed and required values alone do not explain.
    Unmet {
        NotDownLongEnough { lasting: Millis, needs: Millis } =>
            "the current holder must be down for more than {needs}, and so far it is only {lasting}";
        NotDown { needs: Millis } =>
            "the current holder must be down for more than {needs}, but the cluster does not see it as down";
        NotDownOrStalled { needs: Millis } =>
            "the current holder must be down or stalled for more than {needs}, but the cluster sees neither";
        HolderSilent => "the current holder must take part in a switchover, but it does not respond (if it stays down, use a failover)";
        NoWorker { within: Millis } => "the target region must have a running worker, but none has reported in the last {within}";
        NoEmergency { age: Millis, needs_age: Millis, needs_lag: Millis } =>
            "the target's data is recent enough ({age} old) for an ordinary failover, so try a dry run of that instead: an emergency failover accepts the loss of data, and is reserved for a copy that is over {needs_age} old or at least {needs_lag} behind";
        LeaseLive { left: Millis } => "the current holder's lease must have expired, but it is valid for another {left}";
        NoResults => "the target's data must pass its checks, but the target has reported no results";
        ClockUnknown { needs: Required } => "the target's clock offset must be {needs}, but it has not been measured";
    }

    /// An observation that supports a diagnosis.
    Evidence {
        NoReport { region: RegionName, age: Millis } => "no report from {region} for {age}";
        Unreachable { from: RegionName, lasting: Millis } => "unreachable from {from} for {lasting}";
        LastData { received_in: RegionName, ago: Millis } => "{received_in} last received its data {ago} ago";
        WrongClock { region: RegionName, offset_ms: i64 } => "the clock of {region} is {offset_ms} ms off";
        Suspended { region: RegionName, lasting: Millis } =>
            "the node in {region} was suspended for {lasting} within the last minute";
        NoHolder { scope: ScopeId, lasting: Millis } => "{scope} has had no holder for {lasting}";
        KeepsFailing { scope: ScopeId, lapses: usize, total: Millis } =>
                                "the holder of {scope} has let its lease expire {lapses} times, for {total} in all";
                        NodeReports { region: RegionName } => "the node of {region} reports";
        NodeSilent { region: RegionName } => "the node in {region} does not report, but not every region confirms its loss";
        CannotWrite { worker: Name, cause: String } => "{worker} cannot write: {cause}";
        NoProgress { worker: Name, renewals: u32 } => "{worker} has renewed {renewals} times without progress";
        BatchOverdue => "a batch is overdue";
        DiskSlow => "its disk is slow";
        DiskFull => "its disk is full";
        DiskFailed => "its disk failed";
        SyncsSlow => "its syncs take longer than a second";
        FullDiskKeepsData => "it is full; stored data is kept";
        FailedDiskStops => "it has failed, so its process stops";
        Errors { errors: u64, all: u64, permille: u64 } =>
            "{errors} of {all} responses in the last minute were errors ({permille} per thousand)";
        ClockOffset { process: String, ms: i64, within_ms: u64, target_ms: u64 } =>
            "{process} is {ms} ms off, to within {within_ms} ms; the target is {target_ms} ms";
        ClockQuarantine { needs: Millis, has: Millis } => "in quarantine until it has been right for {needs}: {has} now";
        SlowResponse { witness: RegionName, ms: u64, usual_ms: u64 } => "{witness} waits {ms} ms for it, usually {usual_ms} ms";
        Suspensions { longest: Millis, all: Millis } => "it was suspended for {longest} at once, and for {all} of the last minute";
        NoVenueData { region: RegionName, lasting: Millis } => "no valid data in {region} for {lasting}";
        ReceivesVenue { region: RegionName } => "{region} receives it";
        StepOverdue { step: Step, region: RegionName, deadline: Millis } => "{step} in {region} has not finished within {deadline}";
        Drained { until: WallTime, rule: RuleId, reason: String } => "until {until} by {rule}: {reason}";
        CheckFailed { check: Check, seen_in: Option<RegionName>, cause: String } =>
            "{check}{}: {cause}", seen_in.as_ref().map(|it| format!(" in {it}")).unwrap_or_default();
        NoWorker { region: RegionName } => "no worker of {region} renews a session, and no other worker reaches one";
        HasSession { address: String } => "{address} has the session";
        Duplicate { address: String, ago: Millis } => "{address} has the same certificate and was refused {ago} ago";
        LinkChanges { changes: u32, within: Millis } => "{changes} changes within {within}";
        Paths { from: RegionName, to: RegionName, control: Option<Reach>, data: Option<Reach> } =>
            "{from} to {to}: control {}, data {}", probed(control), probed(data);
        BothReport { a: RegionName, b: RegionName } => "both {a} and {b} report through the log";
        NoCommittedReport { region: RegionName } => "no report from {region} is committed";
        ReceivesProbes { region: RegionName, witness: RegionName, from: RegionName } =>
            "{region} told {witness} that it receives probes from {from}";
    }
}

impl Unmet {
    pub(crate) fn of(observed: &Observed, required: &Required) -> Option<Self> {
        Some(match (observed, required.clone()) {
            (
                &Observed::Lost { lasting },
                Required::Lost { over } | Required::LostOrStalled { over },
            ) => Self::NotDownLongEnough { lasting, needs: over },
            (Observed::NotLost, Required::Lost { over }) => Self::NotDown { needs: over },
            (Observed::NotLost, Required::LostOrStalled { over }) => {
                Self::NotDownOrStalled { needs: over }
            }
            (Observed::Silent, _) => Self::HolderSilent,
            (Observed::NoWorker, Required::Worker { within }) => Self::NoWorker { within },
            (&Observed::Age { age }, Required::OldOrBehind { age: needs_age, lag }) => {
                Self::NoEmergency { age, needs_age, needs_lag: lag }
            }
            (&Observed::Live { left }, Required::ExpiredLease) => Self::LeaseLive { left },
            (Observed::Unknown, Required::NoBlockingFailure) => Self::NoResults,
            (Observed::Unknown, needs @ Required::Clock { .. }) => Self::ClockUnknown { needs },
            _ => return None,
        })
    }
}

fn probed(reach: &Option<Reach>) -> String {
    reach.map_or("not probed".to_owned(), |it| it.to_string())
}
