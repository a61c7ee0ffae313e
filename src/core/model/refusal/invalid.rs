//! The operations that the state machine can refuse, and the problems that make a request invalid.

use crate::model::config::edit::{EditError, format_duration};
use crate::model::decision::Predicate;
use crate::model::enrollment::{GUEST_PREFIX, INVITATIONS_MAX, PEM_BYTES_MAX};
use crate::model::promotion::PromotionId;
use crate::model::refusal::Refusal;
use crate::model::roster::chain::ChainError;
use crate::model::roster::change::{KEYS_PER_USER_MAX, RECOVERY_DELAY_MAX, RECOVERY_DELAY_MIN};
use crate::model::roster::moves::MoveError;
use crate::model::rules::RuleId;
use crate::model::scope::ScopeId;
use crate::model::statement::ProposalId;
use crate::model::users::{Actor, OperatorId};
use crate::types::fact::facts;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::ssh::SshError;
use crate::types::symbol::Symbol;
use crate::types::text::comma_list;
use crate::types::time::{Millis, WallTime};

facts! {
    /// An operation, in words that follow "cannot".
    Operation {
        Emergency => "make an emergency promotion";
        Approve { request: ProposalId } => "approve {request}";
        Deny { request: ProposalId } => "deny {request}";
        Sign { request: ProposalId } => "sign {request}";
        BreakGlass { promotion: PromotionId } => "approve {promotion} alone (break-glass)";
        ReviewGlass { promotion: PromotionId } => "review the use of break-glass in {promotion}";
        Pause { scope: ScopeId } => "pause {scope}";
        Resume { scope: ScopeId } => "resume {scope}";
        Drain { region: RegionName } => "drain {region}";
        EndDrain { region: RegionName } => "end the drain of {region}";
        Schedule { scope: ScopeId, at: WallTime } => "schedule a move of {scope} for {at}";
        Drill { scope: ScopeId } => "run a drill of {scope}";
        MoveUnder { scope: ScopeId, to: RegionName, rule: RuleId } => "move {scope} to {to} under {rule}";
        Merge { scope: ScopeId } => "merge the forks of {scope}";
        Review { review: u64 } => "claim or decide review {review}";
        Configure => "change the configuration";
        ChangeRoster => "change the roster";
        Invitation => "make or use the invitation";
        ChangeMembers => "request a change of the nodes";
        UseNode { node: u64 } => "use the node id {node}";
        UseRegion { region: RegionName } => "use the region {region}";
        PreferLeader => "set the leader preference";
        Permit => "permit the change of stored history";
        Restore => "restore the backup";
        Adopt => "adopt the workers' data";
                        PauseScopes => "pause";
                        FailOver { region: RegionName } => "fail over from {region}";
                Upgrade => "upgrade the cluster";
        Repeat => "repeat the request";
        Revoke => "revoke the certificates";
        Renew => "renew the session";
        ChangePairs => "record the change of pairs";
        Record => "record the report";
    }

    /// The reason why an operation is invalid.
    Problem {
        TooLong { max_bytes: usize } => "its text must be one line of at most {max_bytes} bytes";
        Duration { span: Millis, max: Millis } =>
            "the duration must be from 1 ms to {}, but {} was requested", format_duration(*max), format_duration(*span);
        NotPaused => "it is not paused";
        Refused { refusal: Box<Refusal> } => "{refusal}";

        // Approvals and break-glass.
        ApproverLeft { user: OperatorId } => "it relied on the approval of {user}, who may no longer approve it";
        OnlyRequesterSigns { requester: Actor } => "only {requester}, who requested it, signs a suspension";
        SigningOff => "signed approvals are off";
        OnlyPromotions => "only a promotion can break glass";
        BreakGlassForbidden => "the roster forbids breaking glass";
        NotAnOutage => "break-glass is only for outages, and this request is a planned switchover from a working region; wait for the normal approvals";
        UnreviewedGlass { promotion: PromotionId, by: OperatorId, at: WallTime } =>
            "it is blocked until the previous use of break-glass ({promotion}, by {by} at {at}) has been reviewed: cryptorun replication review {promotion}";
        NoBreakGlass => "it did not use break-glass, so it needs no review";
        Reviewed { by: Actor } => "{by} has already reviewed it";
        NoReviewDue => "it is not among the break-glass promotions that wait for a review";
        OwnBreakGlass => "you made this break-glass promotion yourself, so another user must review it";
        Unproven { error: MoveError } => "{error}";

        // Drains, schedules and drills.
        UnknownRegion => "no such region is configured";
        Drained { until: WallTime, rule: RuleId } => "it is already drained, until {until} ({rule})";
        OtherDrained { other: RegionName, until: WallTime, rule: RuleId } =>
            "{other} is already drained until {until} ({rule}), and two drained regions would leave no quorum: cryptorun region restore {other}";
        OtherLost { other: RegionName } =>
            "a drain prepares a region for shutdown, but {other} is already lost, so that would leave no quorum";
        NoTarget { scope: ScopeId, why: Box<Problem> } => "no region can take {scope}: {why}";
        TargetRefused { to: RegionName, why: Box<Problem> } => "{to}: {why}";
        Unmet { condition: Box<Predicate> } => "{}", condition.summary();
        Resident => "its data may not leave this region";
        NotDrained => "it is not drained";
        NotAMember { to: RegionName } => "{to} is not among the regions that are configured to store this data (`members`)";
        InThePast { now: WallTime } => "that time is not in the future; it is now {now}";
        TooFarAhead { max: Millis } => "a move can be scheduled at most {} ahead", format_duration(*max);
        Scheduled { to: RegionName, at: WallTime, rule: RuleId } =>
            "a move to {to} is already scheduled for {at}; to cancel it: cryptorun replication cancel {rule}";
        HasDrill { rule: RuleId } => "it already has one; to end it: cryptorun replication cancel {rule}";
        HotDrill => "every region writes its own hot tier";
        NotAtHome { home: RegionName } => "it is not in {home}";
        AlreadyIn { to: RegionName } => "it is already in {to}";
        IntervalTooLong { max: Millis } => "the interval is longer than {}", format_duration(*max);
        Window { min: Millis } => "the window must be at least {} and at most the interval", format_duration(*min);
        NoDrill => "there is none";
        NotCovered => "it does not cover this move now";
        TooFewApprovals => "it has fewer approvals than the scope now needs";
        StepOver => "this step is over";

        // Forks and reviews.
        NoForks => "the scope has no forks";
        ForksChanged { inspected: Hash, now: Hash } =>
            "they differ from those that your dry run showed (checksum {}, now {}); repeat the dry run and use its checksum", inspected.short(), now.short();
        Merging { by: OperatorId, at: WallTime } => "it is already in progress, as {by} requested at {at}; wait until it has ended";
        NoReview => "it does not exist";
        Decided => "it has already been decided";
        Claimed { by: OperatorId, since: WallTime } => "{by} has been working on it since {since}, and only one user can claim it";

        // The configuration and the nodes.
        NoChange => "the submitted values equal the current ones, so nothing would change";
        Edit { error: EditError } => "{error}";
        Unmovable { scope: ScopeId, approvers: usize, needs: u32 } =>
            "moving {scope} needs {needs} approvers, but only {approvers} would have the approver role for it";
        NoAdmin => "this change would remove the last admin of the whole cluster, so nothing could be changed again";
        TooFewApprovers { approvers: usize, needs: u32 } =>
            "later changes need {needs} users who may approve for all scopes, but this one would leave {approvers}";
        Retiring { scope: ScopeId } => "{scope} is still being retired; add it again afterwards";
                Moving { promotion: PromotionId, scope: ScopeId } => "{promotion} is moving {scope}; wait until it has ended";
        RemovesHolder { scope: ScopeId, region: RegionName } =>
            "{region} holds {scope}, so it must stay a member; first run: cryptorun region failover {region}, or region drain";
        LeaseMayLive { scope: ScopeId } => "the last lease of {scope} may still be live; try again";
        NoRequestNeeded => "signed approvals are off, so an admin changes them directly";
        NodeTaken { region: RegionName } => "it belongs to {region}; choose an unused id";
        RegionTwice => "a region is listed twice";
        UnknownDriver { driver: String } => "the cluster's configuration has no notification or traffic driver named `{driver}`";

        // The roster.
        Key { error: SshError } => "{error}";
        Chain { error: ChainError } => "{error}";
        SigningOn => "signed approvals are already on";
        NoRoster => "signed approvals are off; first run: cryptorun roster enable";
        SingleKey => "your key alone would lock out the other approvers; to turn signed approvals on with the keys of all approvers, run: cryptorun roster enable";
        UnsignedInEffect { rules: Vec<RuleId> } =>
            "signed approvals cannot be turned on while {}, which was approved without signatures, is in effect; first end that drain or cancel that scheduled switchover", comma_list(rules);
        TooFewKeys { has: u32, needs: u32 } =>
            "signed approvals cannot be turned on until {needs} approvers, including an admin, have registered a key ({has} so far). Each approver must run: cryptorun user add-key";
        ApproversLockedOut { has: usize, needs: u32 } =>
            "this change would leave too few approvers with a signing key ({has}, but requests need {needs}); first add another approver {ADD_SUCCESSOR}";
        AdminsLockedOut => "this change would leave no admin with a key; first add another admin {ADD_SUCCESSOR}";
        Names => "the names of users and regions may contain only letters, digits and . _ -";
        NotConfigured { user: OperatorId } => "{user} is not in the configuration";
        NotEnrolled { user: OperatorId } => "{user} is not in the roster";
        ServiceKey { user: OperatorId } => "{user} is a service, and services cannot approve";
        KeyTaken { owner: OperatorId, fingerprint: String } => "{owner} already has the key {fingerprint}";
        TooManyKeys { user: OperatorId } => "{user} already has {KEYS_PER_USER_MAX} keys; first run: cryptorun user remove-key";
        NoSuchKey { user: OperatorId, fingerprint: String } => "{user} has no key {fingerprint}";
        OwnSuspension => "users cannot suspend themselves; ask another admin";
        Suspended { user: OperatorId } => "{user} is already suspended";
        NotSuspended { user: OperatorId } => "{user} is not suspended";
        KnownRecoveryKey => "a recovery needs a new key";
        SuccessorHasKeys { user: OperatorId, lost: OperatorId } => "{user} already has keys, and cannot also replace {lost}";
        SettingsChanged => "the roster's settings have changed since this request was made; request the change again";
        RecoveryDelay =>
            "the recovery delay must be from {} to {}", format_duration(RECOVERY_DELAY_MIN), format_duration(RECOVERY_DELAY_MAX);
        ApprovalPage => "the approval page must be a host name without a path, such as https://approve.example.org";
        Complete => "it is already complete";
        Incomplete => "it names no workers yet; first run: cryptorun roster enable";
        EveryWorkerAdmitted => "every worker is admitted until a second approver has a key";
        WorkerName => "a worker is named by its region and id, such as us-east-1/w2";
        WorkerListed { worker: String } => "{worker} is already listed";
        WorkerNotListed { worker: String } => "{worker} is not listed";
        KeylessWorkers { workers: Vec<String> } =>
            "these workers have offered no key, so wait until they have connected: {}", comma_list(workers);
        OfferedRecovery => "a worker's copy of the roster contains a key recovery, which the cluster accepts only while a restore waits for approval";
        OfferedRejected => "a worker's copy of the roster is rejected, because it contains a change that this cluster did not apply";
        MalformedRevocation => "an issuer or a serial number is not in hex";
        TooManyRevocations { max: usize } => "at most {max} are replicated";

        // Invitations.
        InvitationExpired => "it has expired or was replaced; ask an admin for a new one";
        InvitationUsed => "it was already accepted with another key; if that was not you, tell all approvers";
        InvitationUnused { user: OperatorId } => "{user} has not accepted it yet";
        InvitationNames { max_bytes: usize } =>
            "a name may have at most {max_bytes} bytes, and the name of its temporary identity must begin with {GUEST_PREFIX}";
        InvitedService { user: OperatorId } => "{user} is a service, and only users can be invited";
        InvitedUnknown { user: OperatorId } => "{user} is not in the configuration; add the user and run: cryptorun config apply";
        TooManyInvitations => "the limit of {INVITATIONS_MAX} open invitations is reached; wait until one is accepted or has expired";
        UnsignedInvitation => "an invitation needs signed approvals, unless it recovers a user's lost keys";
        PemTooLong => "a certificate or its request has at most {PEM_BYTES_MAX} bytes";

        // Stored history and workers' reports.
        NoPermitNeeded => "this cluster needs none";
        UnknownAction { known: Vec<String> } => "its action must be one of {}", comma_list(known);
        PermitSize { changes: usize, max_bytes: usize } => "it must name 1 to {changes} changes, each in at most {max_bytes} bytes";
        TooManyConflicts { max: usize, max_bytes: usize } => "it lists more than {max} conflicts, or one longer than {max_bytes} bytes";
        ForeignReport { scope: ScopeId } => "an application may report only its role in {scope}";
        ChangesDoNotFit => "the changes of its report do not fit the previous one";
        NoPairRule { scope: ScopeId } => "{scope} has no rule for this venue";
        SharedPairs { scope: ScopeId, warm: ScopeId } => "{scope} has the pairs of {warm}";
        Revision { named: u64, current: u64 } => "it follows revision {named}, not {current}";
        PairAbsent { symbol: Symbol, scope: ScopeId } => "{symbol} is not in {scope}";
        PairPresent { symbol: Symbol, scope: ScopeId } => "{symbol} is already in {scope}";
        PairNotAdmitted { symbol: Symbol, scope: ScopeId } =>
            "{symbol} does not match the approved rule of {scope}, or stays in another scope's region";
        TooManyPairs { scope: ScopeId, venue: String, count: usize, max: usize } =>
            "{scope} would have {count} pairs at {venue}; the limit is {max}";

        // Restores, adoptions and upgrades.
        NothingToAdopt => "no running worker stores data that another cluster wrote; if a stopped worker does, start it and try again";
        TooFewWorkers { scope: ScopeId, regions: usize } => "{scope} needs the workers of {regions} regions; start them";
        RosterNotOffered { region: RegionName } =>
            "the worker in {region} has not sent its roster yet; try again, and if this lasts, check that worker's log or stop it";
        NoRestoreWaits => "no restore from this backup is waiting for approval";
        NotBegun { backup: Hash } => "the upload of {} was interrupted or never started; start the restore again", backup.short();
        PartOutOfOrder { part: u32, next: u32 } => "it arrived out of order (part {part} instead of {next}); start the restore again";
        PartsMissing { received: u32, parts: u32 } => "{received} of its {parts} parts have arrived; start the restore again";
        AuditIncomplete { ends_at: u64, needs: u64 } => "its audit log is incomplete: it ends at entry {ends_at} instead of {needs}";
        AuditBroken { seq: u64 } => "its audit log is damaged: the hash chain breaks at entry {seq}";
        RosterOutOfOrder { number: u64 } => "roster entry {number} is out of order";
        HeaderInPart => "it is malformed: a record of its header appears in a later part";
        RefusedBeforeUpgrade => "it was refused before the upgrade; make a new one";
        UpgradesItself => "an upgrade needs no request; install the new release on each host";
    }

    /// The state of a scope that a command requires.
    Needs {
        Vacant => "a vacant scope";
        Reservation => "a reserved token";
        NoReservation => "that no token is reserved";
        Regrant => "a regrant in progress";
        LiveLease => "a live lease";
        OwnLiveLease => "a live lease of the calling session";
        OwnLease => "a lease of the calling session";
        IdleJob => "a job between two runs";
    }

    /// The reason why a signature is refused.
    SignatureFault {
        OtherText => "the signed text differs from the request's current text; sign the request again";
        Invalid { error: SshError } => "{error}";
        UnknownKey { fingerprint: String } => "the key {fingerprint} is not in the roster of approvers' keys";
        OtherOwner { fingerprint: String, owner: OperatorId, sender: Actor } =>
            "the key {fingerprint} belongs to {owner}, not to {sender}";
    }
}

const ADD_SUCCESSOR: &str = "to the configuration and apply it, then run `cryptorun user invite` for them, and then repeat this change";

/// Returns the refusal of a region that is not configured.
pub(crate) fn unknown_region(region: &RegionName) -> Refusal {
    Operation::UseRegion { region: region.clone() }.refuse(Problem::UnknownRegion)
}

impl Operation {
    /// Returns the refusal of this operation.
    pub fn refuse(self, why: Problem) -> Refusal {
        Refusal::Invalid { what: self, why: Box::new(why) }
    }

    /// Returns the refusal of this operation unless a condition holds.
    pub fn require(self, holds: bool, why: Problem) -> Result<(), Refusal> {
        if holds { Ok(()) } else { Err(self.refuse(why)) }
    }

    /// Refuses this operation if its reason is blank.
    pub fn require_reason(self, reason: &str) -> Result<(), Refusal> {
        if reason.trim().is_empty() { Err(Refusal::ReasonMissing { what: self }) } else { Ok(()) }
    }
}
