//! Writes the statement of each request, and keeps the statements of waiting rule changes up to date.

use crate::machine::{ApplyContext, Machine};
use crate::model::break_glass::BrokenGlass;
use crate::model::config::edit::{Edit, format_duration};
use crate::model::promotion::{Promotion, PromotionId};
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::roster::change::RosterChange;
use crate::model::rules::{RuleChange, RuleDiff, RuleId};
use crate::model::statement::{ProposalId, Purpose, SignedStatement, Statement, action};
use crate::types::position::Hash;

/// The number of hex digits in a nonce.
const NONCE_DIGITS: usize = 32;

impl Machine {
    /// Returns the text that a user must sign for a request.
    ///
    /// # Errors
    /// The request does not wait for such a signature, or signed approvals are off.
    pub fn statement(&self, request: ProposalId, purpose: Purpose) -> Result<Statement, Refusal> {
        let refusal = |why| Operation::Sign { request }.refuse(why);
        let stored = || {
            let statement = self.signed_statement(request).map(|signed| signed.statement.clone());
            statement.ok_or_else(|| refusal(Problem::SigningOff))
        };
        match (request, purpose) {
            (ProposalId::Rule(id), Purpose::Approve) => {
                self.waiting_rule(id).and_then(|_| stored())
            }
            (ProposalId::Rule(_), _) => Err(refusal(Problem::OnlyPromotions)),
            (ProposalId::Promotion(id), Purpose::Approve) => {
                self.require_waiting(self.promotion(id)?).and_then(|()| stored())
            }
            (ProposalId::Promotion(id), Purpose::BreakGlass) => {
                self.require_waiting(self.promotion(id)?)?;
                if self.roster().is_some_and(|roster| !roster.settings.break_glass) {
                    return Err(refusal(Problem::BreakGlassForbidden));
                }
                Ok(stored()?.with_action(action::BREAK_GLASS))
            }
            (ProposalId::Promotion(id), Purpose::Review) => {
                self.roster().ok_or_else(|| refusal(Problem::SigningOff))?;
                let glass = self.promotions.unreviewed_break_glass.get(&id);
                Ok(self.review_statement(glass.ok_or_else(|| refusal(Problem::NoReviewDue))?))
            }
        }
    }

    /// Returns the address at which a user approves a waiting request with a passkey. It ends in the statement's nonce,
    /// so only readers of the cluster and of its notices know it.
    pub fn approval_link(&self, request: ProposalId) -> Option<String> {
        let page = self.roster()?.settings.approval_page.as_ref()?;
        let statement = self.statement(request, Purpose::Approve).ok()?;
        Some(format!("{page}/approve/{}", statement.get("nonce")?))
    }

    /// Stores the statement of a promotion that has just been opened.
    pub(in crate::machine) fn state_promotion(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
    ) {
        let Some(promotion) = self.roster().and(self.promotions.all.get(&id)) else { return };
        let Promotion { kind, scope, from, to, bound, requester, reason, .. } = promotion;
        let request = ProposalId::Promotion(id);
        let mut statement = self.begin_statement(action::PROMOTE, request);
        statement.push("kind", kind);
        statement.push("scope", scope);
        statement
            .push("epoch", self.leases.scopes.get(scope).map(|it| it.highest).unwrap_or_default());
        statement.push("from", from);
        statement.push("to", to);
        statement.push("loss limit", bound.loss_ceiling.audit_text(scope));
        statement.push("plan", bound.plan);
        statement.push("requested by", requester);
        reason.iter().for_each(|reason| statement.push("reason", reason.raw()));
        statement.push("expires", promotion.expires_wall);
        statement.push("nonce", self.new_nonce(request));
        self.store_statement(context, request, SignedStatement::unsigned(statement));
    }

    /// Returns whether a rule change needs signatures.
    pub(in crate::machine) fn is_signed_change(&self, change: &RuleDiff) -> bool {
        self.roster().is_some() || matches!(change, RuleDiff::Roster(it) if it.is_first())
    }

    /// Writes the statement of a waiting rule change from the current state. If that changes the text, earlier
    /// signatures are dropped, because they are for something else. A change that is no longer possible becomes void.
    pub(in crate::machine) fn restate_rule(&mut self, context: &mut ApplyContext, id: RuleId) {
        let rule = self
            .rules
            .changes
            .get(&id)
            .filter(|it| it.is_open() && self.is_signed_change(&it.change));
        let Some(rule) = rule else { return };
        let request = ProposalId::Rule(id);
        let known = self.signed_statement(request).map(|signed| &signed.statement);
        let nonce =
            known.and_then(|it| it.parse("nonce")).unwrap_or_else(|| self.new_nonce(request));
        let statement = match self.rule_statement(rule, &nonce) {
            Ok(statement) => statement,
            Err(refusal) => {
                return self.end_rule(context, id, refusal.into());
            }
        };
        let (is_same, needed) =
            (known == Some(&statement), self.signatures_needed(&rule.change, &statement));
        let lost: Vec<_> = rule.approvals.keys().filter(|_| !is_same).cloned().collect();
        if rule.people_needed != needed {
            self.change_rule(context, id, |rule| rule.people_needed = needed);
        }
        if !is_same {
            self.store_statement(context, request, SignedStatement::unsigned(statement));
        }
        if !lost.is_empty() {
            self.record_lost_signatures(context, request, lost);
            self.change_rule(context, id, |rule| rule.approvals.clear());
            let detail = "its statement has changed and must be signed again";
            self.append_end_audit(context, "restated", id, detail);
        }
    }

    pub(in crate::machine) fn restate_rules(&mut self, context: &mut ApplyContext) {
        let waiting = self
            .rules
            .changes
            .values()
            .filter(|it| it.is_open() && self.is_signed_change(&it.change));
        for id in waiting.map(|rule| rule.id).collect::<Vec<_>>() {
            self.restate_rule(context, id);
        }
    }

    /// Returns the number of users who must sign a rule change with this statement.
    fn signatures_needed(&self, change: &RuleDiff, statement: &Statement) -> u32 {
        // The first entry states its own quorum.
        let quorum =
            self.roster().map(|roster| roster.quorum).or(statement.parse("quorum")).unwrap_or(1);
        let configured =
            self.cluster.as_ref().map_or(quorum, |it| it.config.approvals_for_rule_change());
        match change {
            RuleDiff::Roster(RosterChange::Suspend { .. }) => 1,
            _ if self.roster().is_some_and(|it| it.needs_quorum_for(change.action())) => quorum,
            RuleDiff::Members(_) => quorum,
            // Their switchovers inherit the approvals, so a new cluster's lower quorum would not suffice.
            RuleDiff::Drain { .. } | RuleDiff::Switchover { .. } | RuleDiff::Drill(_) => {
                configured.max(1)
            }
            _ if statement.get("entry").is_some() => quorum,
            _ => configured.clamp(1, quorum),
        }
    }

    fn rule_statement(&self, rule: &RuleChange, nonce: &str) -> Result<Statement, Refusal> {
        let mut statement = self.begin_statement(rule.change.action(), ProposalId::Rule(rule.id));
        self.write_change(&rule.change.redacted(rule.id), &mut statement);
        statement.push("requested by", &rule.requester);
        rule.reason.iter().for_each(|reason| statement.push("reason", reason.raw()));
        statement
            .push("expires", rule.expires.map_or("never".to_owned(), |(_, wall)| wall.to_string()));
        statement.push("nonce", nonce);
        if let Some(roster) = self.roster_after(&rule.change, &rule.requester)? {
            roster.write(&mut statement);
        }
        Ok(statement)
    }

    /// Writes a change in words, and the lines from which workers tell which moves it allows.
    fn write_change(&self, change: &RuleDiff, statement: &mut Statement) {
        match change {
            RuleDiff::Configuration { edits } => {
                edits
                    .iter()
                    .flat_map(Edit::describe_changes)
                    .for_each(|line| statement.push("change", line));
            }
            other => statement.push("change", other),
        }
        match change {
            RuleDiff::Switchover { scope, to, .. } => {
                statement.push("scope", scope);
                statement.push("to", to);
            }
            RuleDiff::Drill(plan) => {
                statement.push("scope", &plan.scope);
                statement.push("to", &plan.to);
                statement.push("home", &plan.home);
            }
            RuleDiff::Drain { region, span } => {
                statement.push("region", region);
                statement.push("duration", format_duration(*span));
                let has_left = |id| {
                    self.planned.drains.get(region).is_some_and(|drain| drain.left.contains(id))
                };
                let covered = self
                    .leases
                    .scopes
                    .values()
                    .filter(|it| it.assigned == *region || has_left(&it.id));
                covered.for_each(|scope| statement.push("scope", &scope.id));
            }
            RuleDiff::Restore { .. } | RuleDiff::Adopt => {
                for scope in self.leases.scopes.values() {
                    let adopted =
                        (*change == RuleDiff::Adopt).then(|| self.longest_copy(scope)).flatten();
                    let region = adopted.as_ref().unwrap_or(&scope.assigned);
                    statement.push("holder", format_args!("{} {region}", scope.id));
                }
            }
            _ => {}
        }
    }

    fn review_statement(&self, glass: &BrokenGlass) -> Statement {
        let mut statement =
            self.begin_statement(action::REVIEW, ProposalId::Promotion(glass.promotion));
        statement.push("moved by", &glass.by);
        statement.push("moved at", glass.at.wall);
        statement.push("reason", glass.reason.raw());
        statement
    }

    fn begin_statement(&self, action: &str, request: ProposalId) -> Statement {
        let mut statement = Statement::new(action);
        statement.push("request", request);
        if let Some(cluster) = &self.cluster {
            statement.push("cluster", format_args!("{} {}", cluster.config.name, cluster.id));
            statement.push("incarnation", cluster.incarnation);
        }
        let first = self.roster.signing.chain.first_hash();
        statement.push("roster", first.map_or("none".to_owned(), |hash| hash.to_string()));
        statement
    }

    /// Derives a nonce from the audit chain, which is the same on every node and unknown before the request is made.
    fn new_nonce(&self, request: ProposalId) -> String {
        let seed =
            format!("nonce {request} {} {}", self.audit.head.end.hash, self.clock.now.wall.0);
        Hash::of(seed.as_bytes()).to_string()[..NONCE_DIGITS].to_owned()
    }
}
