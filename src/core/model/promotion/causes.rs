//! Why a promotion was requested, how its steps ended, and why it was undone.

use crate::model::checks::{Check, CheckResult, summarize};
use crate::model::decision::{Evidence, Predicate};
use crate::model::diagnosis::Class;
use crate::model::loss::Loss;
use crate::model::plan::Step;
use crate::model::promotion::PromotionId;
use crate::model::refusal::Refusal;
use crate::model::rules::RuleId;
use crate::model::scope::Tier;
use crate::types::fact::{clauses, facts, optional};
use crate::types::name::Name;
use crate::types::position::Position;
use crate::types::region::RegionName;
use crate::types::text::{FreeText, comma_list, raw_reason};
use crate::types::time::{Millis, WallTime};
use crate::types::token::Token;

facts! {
    /// The reason for a promotion. A user's reason is `Text`.
    Reason {
        Fault { class: Class, evidence: Vec<Evidence>, limit: Option<Box<Predicate>> } =>
            "{class}: {}{}", clauses(evidence),
            optional(limit, |it| format!("; the controller may not fail over by itself now ({})", it.summary()));
        Scheduled { rule: RuleId, at: WallTime, reason: Option<FreeText> } => "for {at} ({rule}): {}", raw_reason(reason);
        Drained { region: RegionName, rule: RuleId, reason: Option<FreeText> } =>
            "{region} is drained ({rule}): {}", raw_reason(reason);
        DrainEnded { region: RegionName, rule: RuleId, reason: Option<FreeText> } =>
            "the drain of {region} has ended ({rule}): {}", raw_reason(reason);
        Drill { rule: RuleId, due: WallTime } => "drill {rule} of {due}";
        NoFeed { region: RegionName, lasting: Millis } => "{region} has received no venue's feed for {lasting}";
        FeedBack { region: RegionName } => "{region} receives its venues again";
    }

    /// The result of a step that has succeeded or was skipped.
    StepNote {
        Allowed { conditions: usize, target: Option<CopyState>, silent_drivers: Vec<Name> } =>
            "{conditions} predicates hold{}{}", optional(target, |it| format!("; {it}")),
            if silent_drivers.is_empty() { String::new() } else { format!("; {}", StepFailure::DriversSilent { drivers: silent_drivers.clone() }) };
        Barrier { end: Position } => "barrier after record {end}";
        Reserved { epoch: u64 } => "epoch {epoch}";
        Sealed { sinks: usize, end: Position, unreached: Vec<RegionName> } =>
            "{sinks} sinks, highest end {end}{}", listed(", not reached", unreached);
        Fetched { records: u64 } => "{records} records";
        Granted { start: Position } => "starts after record {start}";
        Writes { worker: Name, token: Token } => "{worker} writes under {token}";
        CachesDropped { dropped: Vec<RegionName>, unconfirmed: Vec<RegionName> } =>
            "dropped in {}{}", if dropped.is_empty() { "no region".to_owned() } else { comma_list(dropped) },
            listed("; not confirmed by", unconfirmed);
        Redirected { drivers: usize } => "{drivers} followed";
        NotRedirected { drivers: Vec<(Name, Option<String>)> } => "not following yet: {}",
            clauses(drivers.iter().map(|(name, failure)| format!("{name}: {}", failure.as_deref().unwrap_or("no answer yet"))));
        Validated { behind: Vec<RegionName>, copies: Vec<CopyState> } => "{}{}",
            if behind.is_empty() { "every sink follows".to_owned() } else { listed("not following yet", behind) },
            copies.iter().map(|it| format!(" · {it}")).collect::<String>();
        NextRun { region: RegionName } => "the next run is in {region}";
        Summary { write_pause_ms: Option<u64>, move_ms: Option<u64>, loss: Loss, tier: Tier } => "{}{}loss {}",
            optional(write_pause_ms, |ms| format!("write pause {}, ", Millis(*ms))),
            optional(move_ms, |ms| format!("moved in {}, ", Millis(*ms))), loss.describe(*tier);
        NoCache => "this tier has no cache";
        NoCacheReported => "no worker reports its cache";
        NoDriver => "no driver is configured";
        NotTracked => "an application's data is not tracked";
        LeaseExpired => "the lease has expired";
        LeaseReleased => "the holder has released the lease";
    }

    /// The results of one copy's checks.
    CopyState {
        Checked { region: RegionName, results: Vec<(Check, CheckResult)> } => "{region}: {}", summarize(results);
        Outdated { region: RegionName, waited: Millis, results: Vec<(Check, CheckResult)> } =>
            "validation in {region} inconclusive after {waited}, before: {}", summarize(results);
        Late { region: RegionName } => "{region}: inconclusive (no result in time)";
    }

    /// The reason why a step failed, or why a promotion or a regrant was undone.
    StepFailure {
        Step { step: Step, why: Box<StepFailure> } => "{step} failed: {why}";
        Refused { refusal: Box<Refusal> } => "{refusal}";
        Unmet { conditions: Vec<Predicate> } => "{}", clauses(conditions.iter().map(Predicate::summary));
        DriverRefuses { driver: Name, why: Option<String> } => "{driver} refuses: {}", why.as_deref().unwrap_or("no reason");
        DriversSilent { drivers: Vec<Name> } => "the traffic driver {} did not confirm the move in time", comma_list(drivers);
        Late { missing: Missing, waited: Millis } => "{missing} within {waited}";
        Invalid { results: StepNote } => "{results}";
        LeaseEndedEarly => "the holder's lease ended before it was asked to stop";
        LeaseExpired => "the holder's lease expired";
        NewLeaseExpired => "the lease expired before the holder reported its start";
        HolderSilent => "the holder stopped responding before it was fenced";
        NoReservation => "its reservation is gone";
        NoCandidate => "the target's worker has no session any more";
        NotFenced => "its copy was not fenced in time";
        Preempted { by: PromotionId } => "{by} goes first";
        Restored => "the cluster was restored from a backup";
    }

    /// The event that a step waited for in vain.
    Missing {
        Barrier => "the holder did not stop writing";
        BarrierAtTarget => "the holder's last record did not reach the target";
        Token => "no token could be reserved";
        Seals => "too few copies were fenced";
        Tail => "the target did not receive the last records";
        LeaseEnd => "the old lease did not end";
        Grant => "the target region did not take over writing";
        JobEnd => "the job did not end";
    }
}

fn listed(label: &str, regions: &[RegionName]) -> String {
    if regions.is_empty() { String::new() } else { format!("{label}: {}", comma_list(regions)) }
}
