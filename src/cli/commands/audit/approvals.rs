//! Checks that the moves and rule changes in a range of the audit log have the signatures that the roster demands.
//!
//! A forger can recompute the audit log's hashes, but not the users' signatures. So no entry is believed here: each
//! approval is rebuilt from the signatures before it, and checked as a worker checks it.

use super::roster::{self, RosterHistory, RosterSpan, WeakEntry};
use super::solo_acts::{SoloAct, escaped, permits, split_request};
use cryptorun_core::machine::AUDIT_ROSTER;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::data_act::DataAct;
use cryptorun_core::model::roster::chain::{ChainError, RosterChain};
use cryptorun_core::model::roster::moves::{AUDIT_AUTHORIZED, MoveError, MoveProof};
use cryptorun_core::model::roster::pinned::use_of;
use cryptorun_core::model::roster::{QUORUM_MIN, Roster};
use cryptorun_core::model::rules::RuleOutcome;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::statement::{
    AUDIT_SIGNED, ProposalId, SignedStatement, action, split_audit_detail,
};
use cryptorun_core::model::users::{Actor, Role};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The number of failures that are listed. One forged entry can make all later ones fail.
const FAILURES_MAX: usize = 20;

/// The result of checking the signed approvals.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ApprovalsVerdict {
    /// The hash of the roster's first entry, which identifies the roster.
    pub first_hash: Option<Hash>,
    /// The hash given with `--roster`.
    pub trusted: Option<Hash>,
    pub roster: RosterSpan,
    /// The audit entry with which the roster began, if it is in the range.
    pub began_at: Option<u64>,
    pub without_quorum: Vec<WeakEntry>,
    /// The number of verified signatures.
    pub signatures: u64,
    /// The number of verified rule changes.
    pub rule_changes: u64,
    /// The number of verified moves to another region.
    pub moves: u64,
    /// The acts that one user or service made alone.
    pub by_one_user: Vec<SoloAct>,
    /// The audit entries that were checked only in part, because their request is older than the range.
    pub unchecked: Vec<u64>,
    /// The first failures. Empty if the approvals are proven.
    pub failures: Vec<Unproven>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unproven {
    /// The audit entry; absent if the roster itself fails.
    pub entry: Option<u64>,
    pub why: String,
}

/// Takes the audit entries of a range in order.
#[derive(Default)]
pub struct ApprovalCheck {
    /// Empty if the roster has failed, in which case no audit entry can be checked.
    chain: RosterChain,
    /// The number of the roster entry in force.
    in_force: u64,
    /// The sequence number of the range's first entry.
    first: u64,
    /// The first promotion and the first rule change that were requested in the range. Ids only grow.
    first_requests: [Option<ProposalId>; 2],
    /// The latest statement of each request, with its verified signatures.
    statements: BTreeMap<ProposalId, SignedStatement>,
    applied: BTreeSet<ProposalId>,
    /// Whether the previous entry applied the rule change that holds the next roster entry.
    expects_roster: bool,
    scopes: BTreeMap<ScopeId, ScopeHistory>,
    verdict: ApprovalsVerdict,
}

#[derive(Default)]
struct ScopeHistory {
    /// The region that holds the scope; unknown at the start of a range.
    region: Option<RegionName>,
    /// The token of the latest move. A promotion that was signed at a lower token is out of date.
    moved_at: Token,
    /// The latest `authorized` entry, until a grant follows it.
    authorized: Option<(RegionName, Result<(), Doubt>)>,
    /// The statements that have moved the scope.
    used: BTreeSet<Hash>,
}

/// The reason why an audit entry is not proven.
enum Doubt {
    /// The missing evidence may precede the range.
    OutOfRange,
    Failed(String),
}

impl ApprovalCheck {
    /// Verifies the roster, for a range that begins with the audit entry `first`. Returns `None` if there is no roster
    /// and none is expected.
    pub fn new(history: Option<&RosterHistory>, trusted: Option<Hash>, first: u64) -> Option<Self> {
        let verdict = ApprovalsVerdict { trusted, ..ApprovalsVerdict::default() };
        let mut check = Self { first, verdict, ..Self::default() };
        let outcome = match history {
            Some(history) => check.load_roster(history),
            None => Err(format!("there is no roster, so none with the entry {}", trusted?)),
        };
        outcome.unwrap_or_else(|why| check.fail(None, why));
        Some(check)
    }

    pub fn add(&mut self, entry: &AuditEntry) {
        if self.chain.current().is_none() {
            return;
        }
        let expects_roster = std::mem::take(&mut self.expects_roster);
        if self.in_force > 0 {
            let is_permitted = |request, change: &DataAct| self.may_permit(request, change);
            let act = SoloAct::of(entry, |request| self.with_all_signatures(request), is_permitted);
            self.verdict.by_one_user.extend(act);
        }
        let outcome = match entry.action.as_str() {
            AUDIT_ROSTER => self.install_roster(entry),
            _ if expects_roster => {
                Err(failed("the roster entry of the rule change before it is missing"))
            }
            "request" => {
                if let Ok(id) = entry.subject.parse() {
                    self.first_requests[kind_index(id)].get_or_insert(id);
                }
                Ok(())
            }
            AUDIT_SIGNED => self.add_signature(entry),
            "grant" => self.check_grant(entry),
            _ if self.in_force == 0 => Ok(()),
            "configure" => self.check_configured(entry),
            action if action == RuleOutcome::Applied.as_str() => self.check_applied(entry),
            AUDIT_AUTHORIZED => self.add_authorization(entry),
            _ => Ok(()),
        };
        match outcome {
            Ok(()) => {}
            Err(Doubt::OutOfRange) => self.verdict.unchecked.push(entry.seq),
            Err(Doubt::Failed(why)) => {
                self.fail(Some(entry.seq), format!("{} {}: {why}", entry.action, entry.subject));
            }
        }
    }

    /// Returns the verdict, after the last entry of the range.
    pub fn finish(mut self) -> ApprovalsVerdict {
        let (reached, last) = (self.in_force, self.verdict.roster.last);
        if self.chain.current().is_some() && reached != last {
            self.fail(
                None,
                format!("the audit entries lead to roster entry {reached}, not to {last}"),
            );
        }
        self.verdict
    }

    fn load_roster(
        &mut self,
        RosterHistory { span, entries }: &RosterHistory,
    ) -> Result<(), String> {
        let trusted = self.verdict.trusted;
        self.verdict.roster = *span;
        self.verdict.first_hash = entries.first().map(|signed| signed.statement.hash());
        let (chain, weak) = roster::verify(entries, trusted).map_err(|error| match error {
            ChainError::TooFewSigners { has: 0, .. } => format!(
                "{error}; if the users recovered without any key, confirm that entry's hash with them and pass it with --roster"
            ),
            _ => error.to_string(),
        })?;
        self.verdict.without_quorum = weak;
        let RosterSpan { before, last, .. } = *span;
        if before > last
            || last > chain.last_number()
            || chain.current().is_none()
            || (self.first == 1 && before > 0)
        {
            return Err(format!("roster entries {before} to {last} cannot have been in force"));
        }
        // Otherwise a forger could keep an older roster in force, or none.
        let anchor = chain.entries().find(|entry| Some(entry.hash) == trusted);
        if let Some(number) =
            anchor.map(|entry| entry.record.number).filter(|number| *number > last)
        {
            return Err(format!(
                "the trusted roster entry {number} does not come into force by the end of these audit entries"
            ));
        }
        (self.chain, self.in_force) = (chain, before);
        Ok(())
    }

    /// Puts the next roster entry into force. Its signatures are in the chain, because an entry that the workers have
    /// returned after a restore or an adoption has none in the audit log.
    fn install_roster(&mut self, entry: &AuditEntry) -> Result<(), Doubt> {
        let hash = roster::installed_hash(entry);
        let Some(next) = self.chain.entry(self.in_force + 1).filter(|it| Some(it.hash) == hash)
        else {
            // An adoption replaces the one-user roster of a new cluster.
            return require(
                self.in_force == 0 && entry.subject == "1",
                "this is not the roster's next entry",
            );
        };
        self.in_force += 1;
        if self.in_force == 1 {
            self.verdict.began_at = Some(entry.seq);
        }
        let is_signed_here =
            self.statements.values().any(|it| it.statement == next.record.signed.statement);
        for (id, rule) in next.roster.rules.iter().filter(|(_, rule)| rule.since == self.in_force) {
            let region = &mut self.scopes.entry(id.clone()).or_default().region;
            // A returned entry says where a scope began in the earlier cluster, and not where this one has granted it.
            if is_signed_here || region.is_none() {
                *region = Some(rule.first.clone());
            }
        }
        Ok(())
    }

    fn add_signature(&mut self, entry: &AuditEntry) -> Result<(), Doubt> {
        let (statement, signature) = split_audit_detail(&entry.detail).ok_or_else(malformed)?;
        let (Actor::Person(user), Ok(request)) =
            (&entry.actor, entry.subject.parse::<ProposalId>())
        else {
            return Err(malformed());
        };
        let key = signature.verify(&statement.0).map_err(failed)?;
        require(statement.says("request", request), "the statement is for another request")?;
        // Before there is a roster, only a first entry counts, and the chain has verified the one that did.
        if let Some(roster) = self.roster() {
            require(
                statement.parse("roster") == self.chain.first_hash(),
                "the statement is for another roster",
            )?;
            require(
                roster.owner(&key) == Some(user),
                format_args!(
                    "{} is not a key of {user} in roster entry {}",
                    key.fingerprint(),
                    roster.number
                ),
            )?;
        }
        self.verdict.signatures += 1;
        if statement.action() != action::REVIEW {
            // A restated request and a break-glass statement begin again without signatures.
            let known = self.statements.remove(&request).filter(|it| it.statement == statement);
            let mut signed = known.unwrap_or_else(|| SignedStatement::unsigned(statement));
            signed.signatures.insert(user.clone(), signature);
            self.statements.insert(request, signed);
        }
        Ok(())
    }

    /// Checks that a change of the configuration is in the statement of its rule change, which is applied next.
    fn check_configured(&self, entry: &AuditEntry) -> Result<(), Doubt> {
        let (change, request) = split_request(&entry.detail).ok_or_else(malformed)?;
        let signed = self
            .statements
            .get(&request)
            .ok_or_else(|| self.unsigned(request, "no user signed it"))?;
        let change = escaped(change);
        let is_listed = signed.statement.all("change").any(|it| it == change);
        require(
            is_listed && !self.applied.contains(&request),
            format_args!("the signed statement of {request} lacks this change"),
        )?;
        self.check_rule_signers(request)
    }

    fn check_applied(&mut self, entry: &AuditEntry) -> Result<(), Doubt> {
        let request = entry.subject.parse().map_err(|_| malformed())?;
        require(self.applied.insert(request), "it was applied before")?;
        self.check_rule_signers(request)?;
        self.expects_roster = self.holds_next_roster(request);
        self.verdict.rule_changes += 1;
        Ok(())
    }

    /// Returns a request's statement, unless some of its signatures may precede the range.
    fn with_all_signatures(&self, request: ProposalId) -> Option<&SignedStatement> {
        if self.holds_next_roster(request) {
            return self.chain.entry(self.in_force + 1).map(|it| &it.record.signed);
        }
        self.statements.get(&request).filter(|it| {
            it.statement.action() == action::BREAK_GLASS || !self.precedes_range(request)
        })
    }

    /// Returns whether a rule change permits a change of stored history, or is too old to tell.
    fn may_permit(&self, request: ProposalId, change: &DataAct) -> bool {
        let signed = self.statements.get(&request).filter(|_| self.applied.contains(&request));
        signed.map_or(self.precedes_range(request), |it| permits(&it.statement, change))
    }

    fn precedes_range(&self, request: ProposalId) -> bool {
        self.first > 1
            && self.first_requests[kind_index(request)].is_none_or(|first| request < first)
    }

    /// Returns whether a rule change is the roster's next entry. A recovery may have no `signed` entry at all.
    fn holds_next_roster(&self, request: ProposalId) -> bool {
        let Some(next) = self.chain.entry(self.in_force + 1).map(|it| &it.record.signed) else {
            return false;
        };
        match self
            .statements
            .get(&request)
            .filter(|it| it.statement.action() != action::CHANGE_ROSTER)
        {
            Some(signed) => signed.statement == next.statement,
            None => next.statement.says("request", request),
        }
    }

    fn check_rule_signers(&self, request: ProposalId) -> Result<(), Doubt> {
        if self.holds_next_roster(request) {
            return Ok(()); // The chain has verified it.
        }
        let (Some(roster), Some(signed)) = (self.roster(), self.statements.get(&request)) else {
            return Err(self.unsigned(request, "no user signed it"));
        };
        require(signed.statement.get("entry").is_none(), "its roster entry is not the next one")?;
        let strictest = roster.rules.values().map(|rule| rule.approvals).max();
        let needs = match signed.statement.action() {
            name if roster.needs_quorum_for(name) => roster.quorum,
            _ => strictest.unwrap_or(QUORUM_MIN).min(roster.quorum).max(1),
        };
        let has = roster.count_global_signers(signed, Role::Approver);
        if has < needs {
            return Err(self.unsigned(request, MoveError::TooFewSigners { has, needs }));
        }
        Ok(())
    }

    /// Checks the proof of a move. The result counts only if a grant in another region follows, because a restore
    /// authorizes every scope, whether or not it moves.
    fn add_authorization(&mut self, entry: &AuditEntry) -> Result<(), Doubt> {
        let scope: ScopeId = entry.subject.parse().map_err(|_| malformed())?;
        let words: Vec<&str> = entry.detail.split(' ').collect();
        let ["to", to, "under", "roster", _, "by", basis, ..] = words[..] else {
            return Err(malformed());
        };
        let request = basis.parse::<ProposalId>().ok();
        let signed = request.and_then(|id| self.statements.get(&id)).cloned();
        let proof =
            MoveProof { scope, to: to.into(), token: Token::NONE, roster: self.in_force, signed };
        let outcome = match (request, proof.verify(&self.chain)) {
            (
                Some(request),
                Err(error @ (MoveError::Unsigned | MoveError::TooFewSigners { .. })),
            ) => Err(self.unsigned(request, error)),
            (_, Err(error)) => Err(failed(error)),
            (_, Ok(())) if proof.is_automatic(&self.chain) => Ok(()),
            (_, Ok(())) => require(
                proof.audit_detail() == entry.detail,
                "it names another statement or roster entry",
            )
            .and_then(|()| {
                self.scopes.entry(proof.scope.clone()).or_default().use_statement(&proof)
            }),
        };
        let outcome = outcome.map_err(|doubt| match doubt {
            Doubt::Failed(why) => {
                failed(format_args!("its authorization in entry {} fails: {why}", entry.seq))
            }
            other => other,
        });
        self.scopes.entry(proof.scope).or_default().authorized = Some((proof.to, outcome));
        Ok(())
    }

    fn check_grant(&mut self, entry: &AuditEntry) -> Result<(), Doubt> {
        let scope =
            entry.subject.split(' ').next().and_then(|it| it.parse().ok()).ok_or_else(malformed)?;
        let (place, rest) = entry.detail.split_once(" token=").ok_or_else(malformed)?;
        let token: Token =
            rest.split(' ').next().and_then(|it| it.parse().ok()).ok_or_else(malformed)?;
        let (says_moved, to) =
            place.split_once(" -> ").map_or((false, place), |(_, to)| (true, to));
        let to = RegionName::from(to);
        let history = self.scopes.entry(scope).or_default();
        let authorized = history.authorized.take().filter(|(region, _)| *region == to);
        let from = history.region.replace(to.clone());
        if self.in_force == 0 || (!says_moved && from.is_none_or(|from| from == to)) {
            return Ok(());
        }
        history.moved_at = history.moved_at.max(token);
        match authorized {
            Some((_, outcome)) => outcome.map(|()| self.verdict.moves += 1),
            None if entry.seq == self.first => Err(Doubt::OutOfRange),
            None => Err(failed(format_args!("no approval of a move to {to} precedes it"))),
        }
    }

    /// Returns the doubt about a request that lacks signatures.
    fn unsigned(&self, request: ProposalId, why: impl ToString) -> Doubt {
        if self.precedes_range(request) { Doubt::OutOfRange } else { failed(why) }
    }

    fn roster(&self) -> Option<&Roster> {
        self.chain.entry(self.in_force).map(|entry| &entry.roster)
    }

    fn fail(&mut self, entry: Option<u64>, why: String) {
        if self.verdict.failures.len() < FAILURES_MAX {
            self.verdict.failures.push(Unproven { entry, why });
        }
    }
}

impl ScopeHistory {
    /// Refuses a statement that has been used, or that was signed before the scope's latest move.
    fn use_statement(&mut self, proof: &MoveProof) -> Result<(), Doubt> {
        let Some(SignedStatement { statement, .. }) = &proof.signed else { return Ok(()) };
        let is_outdated = statement.parse::<Token>("epoch").is_some_and(|it| it < self.moved_at);
        let mut is_new = || use_of(statement, &proof.to).is_none_or(|it| self.used.insert(it));
        require(!is_outdated && is_new(), MoveError::Replayed)
    }
}

fn kind_index(id: ProposalId) -> usize {
    usize::from(matches!(id, ProposalId::Rule(_)))
}

fn require(holds: bool, why: impl ToString) -> Result<(), Doubt> {
    if holds { Ok(()) } else { Err(failed(why)) }
}

fn failed(why: impl ToString) -> Doubt {
    Doubt::Failed(why.to_string())
}

fn malformed() -> Doubt {
    failed("the entry is malformed")
}
