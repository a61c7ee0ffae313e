//! The words in which release 0.5.0 audited facts, wherever they differ from today's. They are frozen.

use crate::model::audit::sentence::{AuditFact, describe};
use crate::model::command::Command;
use crate::model::config::edit::{EditError, format_duration};
use crate::model::decision::{Evidence, Observed, Predicate, Required, Source};
use crate::model::enrollment::{GUEST_PREFIX, INVITATIONS_MAX};
use crate::model::promotion::{Difference, PromotionOutcome, TermChange};
use crate::model::refusal::{Needs, Operation, Problem, Refusal, SignatureFault};
use crate::model::rules::{RuleOutcome, VoidCause};
use crate::types::fact::clauses;
use crate::types::text::comma_list;

pub(crate) fn released(fact: AuditFact<'_>) -> String {
    match fact {
        AuditFact::Refusal(
            Command::Deny(_) | Command::Cancel(_),
            Refusal::Ended { promotion, outcome },
        ) => {
            format!("{promotion} is over: {}", outcome.as_str())
        }
        AuditFact::Refusal(_, it) => refusal(it),
        AuditFact::Condition(it) => {
            let source = match &it.source {
                Source::Observers => "their own reports and each other's".to_owned(),
                Source::Diagnosis { evidence: all } => clauses(all.iter().map(evidence)),
                other => other.raw(),
            };
            format!(
                "{} {} ({source}{})",
                it.verdict,
                condition(it),
                if it.hard { "" } else { "; shown only" }
            )
        }
        AuditFact::PromotionEnd(PromotionOutcome::Done) => {
            "the scope is where it should be".to_owned()
        }
        AuditFact::PromotionEnd(PromotionOutcome::Expired) => "nobody agreed in time".to_owned(),
        AuditFact::PromotionEnd(PromotionOutcome::Void { differences: all }) => differences(all),
        AuditFact::PromotionEnd(_) => describe(fact),
        AuditFact::RuleEnd(it) => rule_outcome(it),
    }
}

#[rustfmt::skip]
fn refusal(it: &Refusal) -> String {
    use Refusal::*;
    match it {
        NotFounded => "the cluster has not been founded; run: cryptorun cluster init".to_owned(),
        WrongToken { scope, shown, current } => format!(
            "token {shown} does not count for {scope}; the current one is {current}"
        ),
        Moving { scope, promotion } => format!("{promotion} is moving {scope}"),
        WrongPhase { scope, phase, needs: Needs::OwnLease } => format!(
            "{scope} is {phase}; this needs a lease of the one who releases"
        ),
        WrongPhase { scope, phase, .. } => format!(
            "{scope} is {phase}; this needs a live lease of the one who hands over"
        ),
        AlreadyAsked { promotion } => format!("{promotion} asks for the same already"),
        TailMissing { has, needs } => format!("the candidate stands at {has} and must have {needs} first"),
        Predicates { kind, scope, to, predicates } => format!(
            "{kind} of {scope} to {to} is refused: {}",
            clauses(predicates.iter().filter(|it| it.blocks()).take(3).map(condition))
        ),
        NoPromotion { promotion } => format!("no promotion {promotion}"),
        Ended { promotion, outcome: PromotionOutcome::Superseded { by } } => format!(
            "{promotion} is over: superseded by {by}"
        ),
        Ended { promotion, outcome } => format!("{promotion} is over: {}", outcome.as_str()),
        TooLate { promotion, step: None } => format!("{promotion} is past its people; it runs already"),
        TooLate { promotion, step: Some(step) } => format!(
            "{promotion} is past {step}; let it end, then ask for a promotion back"
        ),
        Void { promotion, differences: all } => format!("{promotion} is void: {}", differences(all)),
        PlanChanged { named, current } => format!(
            "plan {named} is not the plan now, {}; look at it with a dry run",
            current.short()
        ),
        SamePerson { operator, request } => format!(
            "{operator} stands behind {request} already; it needs another person"
        ),
        NotAllowed { who, role } => format!("{who} is not {role} for this; ask an admin for the role"),
        ReasonMissing { what } => format!("{} needs a reason: --reason \"…\"", match what {
            Operation::Approve { request } => format!("approving {request}"),
            Operation::Pause { .. } => "a pause".to_owned(),
            Operation::Review { review } => format!("deciding {review}"),
            other => operation(other),
        }),
        RuleEnded { rule, outcome } => format!("{rule} is over: {}", rule_outcome(outcome)),
        RuleWaits { rule } => format!("{rule} asks for a change of that kind already"),
        Restoring { rule, missing } => format!(
            "this cluster was restored and waits for {missing} more {} before it grants anything: cryptorun \
             replication approve {rule}",
            if *missing == 1 { "person" } else { "people" }
        ),
        Quiet { until } => format!("leases of the cluster that this one was restored from may live until {until}"),
        Invalid { what: Operation::UseRegion { region }, .. } => format!("region {region}: is not configured"),
        Invalid { what: Operation::ReviewGlass { promotion }, why }
            if matches!(**why, Problem::NoBreakGlass | Problem::Reviewed { .. } | Problem::NoReviewDue) => format!(
                "reviewing {promotion}: nobody moved it alone, or it was reviewed"
            ),
        Invalid { what, why } => format!("{}: {}", operation(what), problem(why)),
        SignatureRequired { request } => format!(
            "{request} needs a signature by a key in the roster; a certificate alone cannot approve"
        ),
        BadSignature { request, why: SignatureFault::OtherText } => format!(
            "the signature for {request} is refused: the signature is not for this statement"
        ),
        BadSignature { request, why: SignatureFault::UnknownKey { fingerprint } } => format!(
            "the signature for {request} is refused: the key {fingerprint} is not in the roster"
        ),
        ApprovalRequired { change } => format!("one user cannot {change}; it needs an approved rule change"),
        other => other.to_string(),
    }
}

#[rustfmt::skip]
fn operation(it: &Operation) -> String {
    use Operation::*;
    match it {
        Approve { request } => request.to_string(),
        Deny { request } => format!("denying {request}"),
        Sign { request } => format!("signing {request}"),
        BreakGlass { promotion } => format!("breaking the glass for {promotion}"),
        ReviewGlass { promotion } => format!("reviewing {promotion}"),
        Resume { scope } => scope.to_string(),
        Drain { region } => format!("draining {region}"),
        EndDrain { region } => format!("restoring {region}"),
        Schedule { scope, at } => format!("moving {scope} at {at}"),
        Drill { scope } => format!("drill of {scope}"),
        MoveUnder { scope, to, rule } => format!("moving {scope} to {to} under {rule}"),
        Merge { scope } => format!("reconciling {scope}"),
        Review { review } => format!("review {review}"),
        UseNode { node } => format!("node {node}"),
        other => match other {
            Emergency => "an emergency",
            Pause { .. } => "the pause's length",
            Configure => "configuration",
            Invitation => "invitation",
            ChangeMembers => "members",
            PreferLeader => "regions",
            Permit => "the permit",
            Restore => "backup",
            Adopt => "adoption",
            _ => "roster",
        }.to_owned(),
    }
}

#[rustfmt::skip]
fn problem(it: &Problem) -> String {
    use Problem::*;
    const SAFE_ORDER: &str = "first add the successor to the configuration and apply it, \
        then run `cryptorun user invite` for them, and then repeat this change";
    match it {
        Duration { span, max } => format!(
            "{} is not between 1 ms and {}",
            format_duration(*span), format_duration(*max)
        ),
        Refused { refusal: it } => refusal(it),
        ApproverLeft { user } => format!("people.{user} may not any more"),
        UnreviewedGlass { promotion, by, at } => format!(
            "nobody has looked at {promotion} yet, which {by} moved alone at {at}: cryptorun replication review \
             {promotion}"
        ),
        Drained { until, rule } => format!("it is drained until {until} ({rule})"),
        OtherDrained { other, until, rule } => format!(
            "{other} is, until {until} ({rule}), and two at once would leave no quorum: cryptorun region restore \
             {other}"
        ),
        OtherLost { other } => format!("{other} is lost, and two would leave no quorum"),
        NoTarget { scope, why } => format!("{scope} has nowhere to go: {}", problem(why)),
        TargetRefused { to, why } => format!("{to}: {}", problem(why)),
        Unmet { condition: it } => condition(it),
        NotAMember { to } => format!("{to} may not keep it"),
        InThePast { now } => format!("that is over: it is {now}"),
        TooFarAhead { max } => format!("that is more than {} ahead", format_duration(*max)),
        Scheduled { to, at, rule } => format!("it goes to {to} at {at}: cryptorun replication cancel {rule}"),
        ForksChanged { inspected, now } => format!(
            "the forks are {} now, and {} was looked at: look again",
            now.short(), inspected.short()
        ),
        Merging { by, at } => format!("{by} asked for it at {at}: its holder is at it"),
        Claimed { by, since } => format!("{by} is at it since {since}"),
        Edit { error: EditError::Outdated(path) } => format!("{path} is not what it was"),
        Edit { error: EditError::LeavesResidency(scope, home) } => format!(
            "scopes.{scope}.members: its data may not leave {home}"
        ),
        Edit { error: EditError::ScopeExists(scope) } => format!(
            "scopes.{scope} is there, and a scope is not taken away"
        ),
        Edit { error: EditError::UnknownMember(scope, region) } => format!(
            "scopes.{scope}.members names {region}, which is no region"
        ),
        Edit { error: EditError::HomeNotMember(scope, region) } => format!(
            "scopes.{scope} is at home in {region}, which is not among its members"
        ),
        Unmovable { scope, approvers, needs } => format!(
            "{approvers} may approve for {scope}, which needs {needs} people: it could never be moved"
        ),
        TooFewApprovers { approvers, needs } => format!(
            "{approvers} would be approvers everywhere, and changing this again takes {needs}"
        ),
        RemovesHolder { scope, region } => format!(
            "{scope} is assigned to {region}; first run: cryptorun region failover {region}, or region drain"
        ),
        NodeTaken { region } => format!("is {region}'s"),
        UnsignedInEffect { rules } => format!(
            "the drain or scheduled switchover {} has no signatures; end it first",
            comma_list(rules)
        ),
        TooFewKeys { has, needs } => format!(
            "it needs the keys of {needs} approvers, an admin among them, and has {has}; each runs: cryptorun user \
             add-key"
        ),
        ApproversLockedOut { has, needs } => format!(
            "{has} of the {needs} approvers that a request needs would have a key; {SAFE_ORDER}"
        ),
        AdminsLockedOut => format!("no admin would have a key; {SAFE_ORDER}"),
        KeylessWorkers { workers } => format!(
            "these workers have offered no key, so upgrade them first: {}",
            comma_list(workers)
        ),
        InvitationUnused { user } => format!("{user} has not used it yet"),
        InvitationNames { max_bytes } => format!(
            "names have at most {max_bytes} bytes, and a guest's begins with {GUEST_PREFIX}"
        ),
        InvitedService { user } => format!("{user} is a service"),
        TooManyInvitations => format!("{INVITATIONS_MAX} are already open"),
        other => match other {
            NotPaused => "is not paused",
            NotAnOutage => "a switchover can wait: its holder answers",
            NoReviewDue => "it waits for no review",
            OwnBreakGlass => "whoever moved it alone does not review it",
            UnknownRegion => "it is not configured",
            NoForks => "nothing was cut off",
            NoReview => "does not exist",
            Decided => "was decided before",
            NoChange => "nothing would change",
            NoAdmin => "nobody would be admin everywhere: nothing could be changed again",
            NoRequestNeeded => "without signed approvals, an admin changes them directly",
            RegionTwice => "one is named twice",
            SingleKey => "only a new cluster begins with one key; run: cryptorun roster enable",
            OwnSuspension => "another admin must suspend you",
            SettingsChanged => "the settings have changed",
            OfferedRecovery => "a recovery is taken from a worker only while a restore waits",
            OfferedRejected => "an offered entry is from a request that was not applied",
            InvitationExpired => "it has expired or was replaced; ask for a new one",
            InvitationUsed => "it has been used with another key; if that was not you, tell all approvers",
            UnsignedInvitation => "only a recovery can do without signatures",
            NothingToAdopt => "no worker reports data from another cluster",
            NoRestoreWaits => "this cluster does not wait for it",
            _ => return other.raw(),
        }.to_owned(),
    }
}

#[rustfmt::skip]
fn condition(it: &Predicate) -> String {
    let threshold = match &it.threshold {
        Required::OtherRegion { than } => format!("not {than}"),
        Required::Lost { over } => format!("gone > {over}"),
        Required::LostOrStalled { over } => format!("gone or idle > {over}"),
        Required::ReleasedOrLost { over } => format!("released, or gone > {over}"),
        Required::OldOrBehind { age, lag } => format!("> {age}, or behind ≥ {lag} or unknown"),
        Required::Moves { below, cooldown } => format!("fewer than {below} acts, rested {cooldown}"),
        Required::Nothing => "nothing: shown only".to_owned(),
        Required::WorkingHolder => "answers".to_owned(),
        Required::ReliableObservers => "clocks right, nobody stood still".to_owned(),
        Required::LiveLease => "live".to_owned(),
        Required::ExpiredLease => "over".to_owned(),
        Required::RestoreApproved => "agreed to, and old leases over".to_owned(),
        Required::NotDrained => "in use".to_owned(),
        Required::NoBlockingFailure => "none fails".to_owned(),
        Required::AnyMode => "any: a person asks".to_owned(),
        other => other.raw(),
    };
    format!("{} is {}, needs {threshold}", it.name, observed(&it.value))
}

#[rustfmt::skip]
fn observed(it: &Observed) -> String {
    match it {
        Observed::Responds => "answers".to_owned(),
        Observed::Silent => "does not answer".to_owned(),
        Observed::Lost { lasting } => format!("gone {lasting}"),
        Observed::Stalled { lasting } => format!("idle {lasting}"),
        Observed::ReadOnly { lasting } => format!("read-only {lasting}"),
        Observed::Reliable => "all count".to_owned(),
        Observed::Doubted { doubt } => evidence(doubt),
        Observed::Expired => "over".to_owned(),
        Observed::RestoreApproved => "agreed to".to_owned(),
        Observed::RestoreWaits { refusal: it } => refusal(it),
        Observed::Moves { in_last_day, cooldown_left } => format!(
            "{in_last_day} acts in 24 h, {cooldown_left} of rest left"
        ),
        other => other.raw(),
    }
}

#[rustfmt::skip]
fn evidence(it: &Evidence) -> String {
    match it {
        Evidence::NoReport { region, age } => format!("no report of {region} for {age}"),
        Evidence::Unreachable { from, lasting } => format!("{from} reaches nothing of it for {lasting}"),
        Evidence::LastData { received_in, ago } => format!("last data of it in {received_in} {ago} ago"),
        Evidence::Suspended { region, lasting } => format!("{region} stood still for {lasting} within the last minute"),
        Evidence::NodeSilent { region } => format!("the node of {region} does not report, and not all have lost it"),
        other => other.raw(),
    }
}

fn differences(all: &[Difference]) -> String {
    clauses(all.iter().map(|Difference { field, bound, now, change }| match change {
        TermChange::ApproverLeft { .. } => {
            format!("{field} was may agree to it, is may not any more")
        }
        TermChange::HolderBack { holder } => {
            format!("{field} was {bound}, is {}", observed(holder))
        }
        _ => format!("{field} was {bound}, is {now}"),
    }))
}

fn rule_outcome(it: &RuleOutcome) -> String {
    match it {
        RuleOutcome::Void { why: VoidCause::Refused { refusal: it } } => {
            format!("void: {}", refusal(it))
        }
        RuleOutcome::Void { why: VoidCause::Invalid { why } } => format!("void: {}", problem(why)),
        other => other.to_string(),
    }
}
