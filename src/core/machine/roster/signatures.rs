//! Signed approvals: verifies a signature, counts it as its owner's approval, and keeps the proof of each move.
//!
//! Invariants:
//! 1. Once there is a roster, a user is among a request's approvals only with a verified signature of its statement.
//! 2. A scope is granted to another region only with a proof that the workers accept.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::signing::Sign;
use crate::model::command::{Approve, ApproveRules, BreakGlass, CommandResult, ReviewGlass};
use crate::model::enrollment::Enrollment;
use crate::model::promotion::{Difference, Promotion, State, TermChange};
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal, SignatureFault};
use crate::model::revocation::RevokedCertificate;
use crate::model::roster::chain::RosterChain;
use crate::model::roster::moves::{AUDIT_AUTHORIZED, EndedStatement, MoveError, MoveProof};
use crate::model::roster::{Roster, count};
use crate::model::rules::RuleId;
use crate::model::scope::{Scope, ScopeId};
use crate::model::statement::{
    self, AUDIT_SIGNED, LostSignatures, ProposalId, Purpose, RequestStatement, SignedStatement,
    Statement,
};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::region::RegionName;
use crate::types::ssh::{PublicKey, Signature, SshError};
use crate::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};

/// The ended statements that a scope's directives repeat. Workers remember the earlier ones.
const ENDED_STATEMENTS_MAX: usize = 16;

/// The records of signed approvals and of revoked certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SigningState {
    pub chain: RosterChain,
    pub statements: BTreeMap<ProposalId, RequestStatement>,
    pub proofs: BTreeMap<ScopeId, MoveProof>,
    pub enrollment: Enrollment,
    pub revoked: BTreeSet<RevokedCertificate>,
}

/// A signature that was verified, and that belongs to the acting user.
pub(in crate::machine) struct VerifiedSignature {
    statement: Statement,
    signature: Signature,
}

impl Machine {
    /// Returns the roster in force, or `None` while signed approvals are off.
    pub fn roster(&self) -> Option<&Roster> {
        self.roster.signing.chain.current()
    }

    pub fn roster_chain(&self) -> &RosterChain {
        &self.roster.signing.chain
    }

    /// Returns the proof of a scope's latest move. A scope that has not moved since it entered the roster has none.
    pub fn move_proof(&self, scope: &ScopeId) -> Option<&MoveProof> {
        self.roster.signing.proofs.get(scope)
    }

    /// Returns the statement of an open request with its signatures.
    pub fn signed_statement(&self, request: ProposalId) -> Option<&SignedStatement> {
        self.roster.signing.statements.get(&request).map(|record| &record.signed)
    }

    /// Returns a user's keys whose signature of a request would count now.
    pub fn usable_keys(
        &self,
        user: &OperatorId,
        request: ProposalId,
        purpose: Purpose,
    ) -> Vec<PublicKey> {
        let has_signed =
            self.signed_statement(request).is_some_and(|it| it.signatures.contains_key(user));
        let may_sign = !(has_signed && purpose == Purpose::Approve)
            && self.require_approver(user, request).is_ok();
        let keys = self
            .signing_roster(request)
            .filter(|_| may_sign)
            .and_then(|mut it| it.users.remove(user));
        keys.map(|it| it.keys.into_iter().collect()).unwrap_or_default()
    }

    /// Returns whether a user's request for a move leads to an approval by that user. With signed approvals, it does
    /// only for an approver who has a key, because the client then signs.
    pub(in crate::machine) fn counts_as_approver(
        &self,
        user: &OperatorId,
        scope: &ScopeId,
        to: &RegionName,
    ) -> bool {
        self.roster().is_none_or(|roster| {
            let mut users = roster.active_users();
            users.any(|(id, it)| {
                id == user && it.roles.has_role(Role::Approver, Some(scope), Some(to))
            })
        })
    }

    pub(in crate::machine) fn sign(
        &mut self,
        context: &mut ApplyContext,
        sign: &Sign,
    ) -> CommandResult {
        let Sign { request, purpose, reason, certificate, .. } = sign.clone();
        if let ProposalId::Rule(id) = request {
            self.restate_rule(context, id);
        }
        let statement = self.statement(request, purpose)?;
        let user = self.verify_signer(context.actor, sign, &statement)?;
        let signature = VerifiedSignature { statement, signature: sign.signature.clone() };
        self.act_as(context, user, |machine, context| {
            context.signature = Some(signature);
            match (request, purpose) {
                (ProposalId::Rule(rule), _) => {
                    machine.approve_rules(context, &ApproveRules { rule, reason, certificate })
                }
                (ProposalId::Promotion(promotion), Purpose::Approve) => {
                    machine.approve(context, &Approve { promotion, reason, certificate })
                }
                (ProposalId::Promotion(promotion), Purpose::BreakGlass) => {
                    let reason = reason.unwrap_or_default();
                    machine.break_glass(context, &BreakGlass { promotion, reason, certificate })
                }
                (ProposalId::Promotion(promotion), Purpose::Review) => {
                    let reason = reason.unwrap_or_default();
                    machine.review_break_glass(context, &ReviewGlass { promotion, reason })
                }
            }
        })
    }

    /// Verifies a signature and returns the user whose key made it.
    fn verify_signer(
        &self,
        sender: &Actor,
        sign: &Sign,
        statement: &Statement,
    ) -> Result<OperatorId, Refusal> {
        let refusal = |why| Refusal::BadSignature { request: sign.request, why };
        let key = sign.signature.verify(&statement.0).map_err(|error| match error {
            SshError::Mismatch => refusal(SignatureFault::OtherText),
            error => refusal(SignatureFault::Invalid { error }),
        })?;
        let owner =
            self.signing_roster(sign.request).and_then(|roster| roster.owner(&key).cloned());
        let owner = owner.ok_or_else(|| {
            refusal(SignatureFault::UnknownKey { fingerprint: key.fingerprint() })
        })?;
        match sender {
            Actor::Service(_) => Ok(owner),
            Actor::Person(id) if *id == owner => Ok(owner),
            _ => Err(refusal(SignatureFault::OtherOwner {
                fingerprint: key.fingerprint(),
                owner,
                sender: sender.clone(),
            })),
        }
    }

    /// Returns the roster whose keys sign a request. The first entry is signed with the keys that it lists.
    fn signing_roster(&self, request: ProposalId) -> Option<Roster> {
        self.roster().cloned().or_else(|| Roster::read(&self.signed_statement(request)?.statement))
    }

    /// Runs part of a command with a user as its actor.
    pub(super) fn act_as<T>(
        &mut self,
        context: &mut ApplyContext,
        user: OperatorId,
        act: impl FnOnce(&mut Self, &mut ApplyContext) -> T,
    ) -> T {
        let actor = Actor::Person(user);
        let changed_records = std::mem::take(&mut context.changed_records);
        let mut inner =
            ApplyContext { actor: &actor, changed_records, signature: None, ..*context };
        let result = act(self, &mut inner);
        context.changed_records = inner.changed_records;
        context.directives_changed = inner.directives_changed;
        result
    }

    /// Refuses an approval that needs a signature and has none.
    pub(in crate::machine) fn require_signature(
        &self,
        context: &ApplyContext,
        request: ProposalId,
    ) -> Result<(), Refusal> {
        let is_needed =
            self.roster().is_some() || self.roster.signing.statements.contains_key(&request);
        match is_needed && context.signature.is_none() {
            true => Err(Refusal::SignatureRequired { request }),
            false => Ok(()),
        }
    }

    /// Audits the acting user's signature, once the approval is accepted, and adds it to the request's statement. A
    /// break-glass statement replaces the ordinary one.
    pub(in crate::machine) fn record_signature(
        &mut self,
        context: &mut ApplyContext,
        request: ProposalId,
    ) {
        let (Some(VerifiedSignature { statement, signature }), Actor::Person(user)) =
            (context.signature.take(), context.actor)
        else {
            return;
        };
        let detail = statement::audit_detail(&statement, &signature);
        self.append_audit(context, AUDIT_SIGNED, &request.to_string(), &detail);
        if statement.action() == statement::action::REVIEW {
            return;
        }
        let known = self.signed_statement(request).filter(|known| known.statement == statement);
        let mut signed = known.cloned().unwrap_or_else(|| SignedStatement::unsigned(statement));
        signed.signatures.insert(user.clone(), signature);
        // Another user's signature makes up for a lost one.
        let signatures = signed.signatures.len();
        self.forget_lost_signatures(context, |_, it| {
            it.request == request && it.users.len() <= signatures
        });
        self.store_statement(context, request, signed);
    }

    /// Returns the waiting requests that must be signed again.
    pub fn lost_signatures(&self) -> impl Iterator<Item = &LostSignatures> {
        self.roster.lost_signatures.iter().filter(|it| self.is_waiting(it.request))
    }

    /// Returns the users whose signatures a waiting request has lost.
    pub fn lost_signers(&self, request: ProposalId) -> Vec<OperatorId> {
        let own = self.lost_signatures().filter(|it| it.request == request);
        own.flat_map(|it| it.users.iter().cloned()).collect()
    }

    pub(super) fn record_lost_signatures(
        &mut self,
        context: &mut ApplyContext,
        request: ProposalId,
        users: impl IntoIterator<Item = OperatorId>,
    ) {
        let earlier = self.roster.lost_signatures.extract_if(.., |it| it.request == request);
        let users = earlier.flat_map(|it| it.users).chain(users).collect();
        self.roster.lost_signatures.push(LostSignatures { request, users, at: context.at });
        context.mark_record_changed(RecordKey::LostSignatures);
    }

    fn forget_lost_signatures(
        &mut self,
        context: &mut ApplyContext,
        is_over: impl Fn(&Self, &LostSignatures) -> bool,
    ) {
        let kept: Vec<_> =
            self.roster.lost_signatures.iter().filter(|it| !is_over(self, it)).cloned().collect();
        if kept.len() < self.roster.lost_signatures.len() {
            self.roster.lost_signatures = kept;
            context.mark_record_changed(RecordKey::LostSignatures);
        }
    }

    pub(in crate::machine) fn store_statement(
        &mut self,
        context: &mut ApplyContext,
        request: ProposalId,
        signed: SignedStatement,
    ) {
        context.mark_record_changed(RecordKey::Statement(request));
        self.roster.signing.statements.insert(request, RequestStatement { request, signed });
    }

    /// Removes the signatures of waiting requests whose keys have left the roster or whose users are suspended.
    pub(super) fn drop_invalid_signatures(&mut self, context: &mut ApplyContext) {
        let Some(roster) = self.roster().cloned() else { return };
        let records =
            self.roster.signing.statements.values().filter(|it| self.is_waiting(it.request));
        for RequestStatement { request, mut signed } in records.cloned().collect::<Vec<_>>() {
            let is_invalid = |user: &&OperatorId| {
                roster.is_suspended(user) || !roster.is_signed_by(&signed, user)
            };
            for user in signed.signatures.keys().filter(is_invalid).cloned().collect::<Vec<_>>() {
                signed.signatures.remove(&user);
                self.store_statement(context, request, signed.clone());
                match request {
                    ProposalId::Promotion(id) => {
                        self.change_promotion(context, id, |it| drop(it.approvals.remove(&user)))
                    }
                    ProposalId::Rule(id) => {
                        self.change_rule(context, id, |it| drop(it.approvals.remove(&user)))
                    }
                }
                let detail = format!("the signature of {user} no longer counts");
                self.append_audit(context, "unsigned", &request.to_string(), &detail);
                self.record_lost_signatures(context, request, [user]);
            }
        }
    }

    fn is_waiting(&self, request: ProposalId) -> bool {
        match request {
            ProposalId::Promotion(id) => {
                self.promotions.all.get(&id).is_some_and(|it| it.state == State::Waiting)
            }
            ProposalId::Rule(id) => self.rules.changes.get(&id).is_some_and(|it| it.is_open()),
        }
    }

    /// Removes the statements that no open promotion, rule change, drain or scheduled switchover needs. The audit log
    /// keeps the signed ones.
    pub(in crate::machine) fn forget_statements(&mut self, context: &mut ApplyContext) {
        self.forget_lost_signatures(context, |machine, it| !machine.is_waiting(it.request));
        let is_needed = |request: ProposalId| match request {
            ProposalId::Promotion(id) => {
                self.promotions.all.get(&id).is_some_and(Promotion::is_open)
            }
            ProposalId::Rule(id) => {
                self.is_waiting(request)
                    || self.planned.drains.values().any(|drain| drain.rule == id)
                    || self.planned.schedule.values().any(|scheduled| scheduled.rule == id)
                    || self.planned.drills.values().any(|drill| drill.rule == id)
            }
        };
        let requests = self.roster.signing.statements.keys().copied();
        for request in requests.filter(|it| !is_needed(*it)).collect::<Vec<_>>() {
            context.mark_record_changed(RecordKey::Statement(request));
            if let Some(record) = self.roster.signing.statements.remove(&request) {
                self.end_statement(context, &record.signed);
            }
        }
    }

    /// Has the workers told that a statement must move nothing any more, unless another request still uses it.
    fn end_statement(&mut self, context: &mut ApplyContext, signed: &SignedStatement) {
        let statement = &signed.statement;
        if signed.signatures.is_empty()
            || self.roster.signing.statements.values().any(|it| it.signed.statement == *statement)
        {
            return;
        }
        for id in statement.all("scope").filter_map(|it| it.parse::<ScopeId>().ok()) {
            let Some(scope) = self.leases.scopes.get(&id) else { continue };
            let epoch = scope.history.last();
            // Workers refuse a promotion's statement after its one use. A move without an epoch still needs its proof.
            let is_proof = self
                .move_proof(&id)
                .and_then(|it| it.signed.as_ref())
                .is_some_and(|it| it.statement == *statement);
            if is_proof
                && (statement.get("epoch").is_some()
                    || epoch.is_none_or(|it| it.region != scope.assigned))
            {
                continue;
            }
            let ended = EndedStatement {
                hash: statement.hash(),
                token: epoch.map_or(Token::NONE, |it| it.token),
            };
            self.change_scope(context, &id, |scope| {
                let all = &mut scope.ended_statements;
                all.push(ended);
                all.drain(..all.len().saturating_sub(ENDED_STATEMENTS_MAX));
            });
        }
    }

    /// Returns the proof that a request's signatures would give for a move now.
    fn proof_from(&self, request: ProposalId, scope: &Scope, to: &RegionName) -> MoveProof {
        let signed = self.signed_statement(request).filter(|it| !it.signatures.is_empty());
        let (roster, token) = (self.roster.signing.chain.last_number(), scope.highest);
        MoveProof {
            scope: scope.id.clone(),
            to: to.clone(),
            token,
            roster,
            signed: signed.cloned(),
        }
    }

    /// Returns the signed statement of a drain or a scheduled switchover, if there is a roster.
    ///
    /// # Errors
    /// The statement does not cover this move, or too few of its signers are left.
    pub(in crate::machine) fn advance_approval(
        &self,
        rule: RuleId,
        scope: &Scope,
        to: &RegionName,
    ) -> Result<Option<SignedStatement>, Refusal> {
        if self.roster().is_none() {
            return Ok(None);
        }
        let proof = self.proof_from(ProposalId::Rule(rule), scope, to);
        let refusal = |error| {
            Operation::MoveUnder { scope: scope.id.clone(), to: to.clone(), rule }
                .refuse(Problem::Unproven { error })
        };
        proof.check_signers(&self.roster.signing.chain).map_err(refusal)?;
        Ok(proof.signed)
    }

    /// Returns the change that voids a running promotion, if workers would not accept its signatures, or if too few of
    /// its signers are left. Workers ask for no signers in mode `auto`.
    pub(in crate::machine) fn insufficient_signatures(
        &self,
        promotion: &Promotion,
    ) -> Option<Difference> {
        let roster = self.roster().filter(|_| promotion.state == State::Running)?;
        let scope = self.leases.scopes.get(&promotion.scope)?;
        let proof = self.proof_from(ProposalId::Promotion(promotion.id), scope, &promotion.to);
        let too_few = proof.signed.as_ref().and_then(|signed| {
            // A break-glass statement has only its own signature.
            let needs = promotion.people_needed.min(count(signed.signatures.keys()));
            let has = roster.count_signers(signed, |_| true);
            (has < needs).then_some(MoveError::TooFewSigners { has, needs })
        });
        let error = proof.check_signers(&self.roster.signing.chain).err().or(too_few)?;
        Some(TermChange::Signatures { error }.into())
    }

    /// Stores and audits the proof that a request has put a scope into the region to which it is now assigned.
    pub(in crate::machine) fn record_proof(
        &mut self,
        context: &mut ApplyContext,
        request: ProposalId,
        id: &ScopeId,
    ) {
        let Some(scope) = self.roster().and(self.leases.scopes.get(id)) else { return };
        let proof = self.proof_from(request, scope, &scope.assigned);
        self.append_audit(context, AUDIT_AUTHORIZED, &id.to_string(), &proof.audit_detail());
        self.roster.signing.proofs.insert(id.clone(), proof);
        context.mark_record_changed(RecordKey::Proof(id.clone()));
        self.change_scope(context, id, |_| {});
    }

    /// Records the proof for every scope after a restore or an adoption, whose statement lists all holders.
    pub(in crate::machine) fn record_all_proofs(
        &mut self,
        context: &mut ApplyContext,
        rule: RuleId,
    ) {
        for id in self.leases.scopes.keys().cloned().collect::<Vec<_>>() {
            self.record_proof(context, ProposalId::Rule(rule), &id);
        }
    }
}
