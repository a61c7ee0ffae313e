//! The proof that a scope was allowed to move. Nodes, workers and auditors check it with the same function.

use super::chain::RosterChain;
use crate::model::promotion::Kind;
use crate::model::scope::{Mode, ScopeId};
use crate::model::statement::{SignedStatement, action};
use crate::model::users::{OperatorId, Role};
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::ssh::SshError;
use crate::types::token::Token;
use serde::{Deserialize, Serialize};

/// The action of the audit entry that precedes a move's grant and names its proof.
pub const AUDIT_AUTHORIZED: &str = "authorized";

/// The approval of a scope's latest move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MoveProof {
    pub scope: ScopeId,
    pub to: RegionName,
    /// The scope's highest token when it moved.
    pub token: Token,
    /// The number of the roster entry that was in force.
    pub roster: u64,
    /// The statement that users signed; absent if the standing rule `auto` allowed the move.
    pub signed: Option<SignedStatement>,
}

/// A signed statement whose request was denied, was cancelled or has otherwise ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EndedStatement {
    pub hash: Hash,
    /// The token of the scope's latest epoch at that time. The statement proves no later move.
    pub token: Token,
}

/// The reason why a move is not proven.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MoveError {
    #[error("no signed approval was presented")]
    Unsigned,
    #[error("roster entry {0} is not known")]
    UnknownRoster(u64),
    #[error("the roster has no rule that lets this region hold the scope")]
    NotAMember,
    #[error("the signed statement is for another move or another cluster")]
    OtherMove,
    #[error("the roster forbids breaking glass")]
    BreakGlassForbidden,
    #[error("the signature of {0} is invalid: {1}")]
    InvalidSignature(OperatorId, SshError),
    #[error("{has} of the {needs} users that it needs have signed")]
    TooFewSigners { has: u32, needs: u32 },
    #[error("the signed statement was for an earlier epoch, or has been used")]
    Replayed,
    #[error("the signed request was denied, was cancelled or has expired")]
    Ended,
}

impl MoveProof {
    /// Returns the detail of the audit entry [`AUDIT_AUTHORIZED`], whose subject is the scope.
    pub fn audit_detail(&self) -> String {
        let statement = self.signed.as_ref().map(|signed| &signed.statement);
        let basis = statement.map_or("its standing rule".to_owned(), |statement| {
            format!("{} {}", statement.get("request").unwrap_or_default(), statement.hash())
        });
        format!("to {} under roster {} by {basis}", self.to, self.roster)
    }

    /// Checks the proof against the roster entry that it names, and verifies its signatures.
    pub fn verify(&self, chain: &RosterChain) -> Result<(), MoveError> {
        let verified = self.signed.as_ref().map_or(Ok(()), SignedStatement::verify);
        verified.map_err(|(user, error)| MoveError::InvalidSignature(user, error))?;
        self.check_signers(chain)
    }

    /// Returns whether the roster lets the scope move without signatures.
    pub fn is_automatic(&self, chain: &RosterChain) -> bool {
        let rule = chain.entry(self.roster).and_then(|entry| entry.roster.rules.get(&self.scope));
        rule.is_some_and(|rule| rule.mode == Mode::Auto)
    }

    /// Like [`Self::verify`], for signatures that were verified when they were stored.
    pub(crate) fn check_signers(&self, chain: &RosterChain) -> Result<(), MoveError> {
        let Self { scope, to, .. } = self;
        let roster = &chain.entry(self.roster).ok_or(MoveError::UnknownRoster(self.roster))?.roster;
        let rule = roster.rules.get(scope).filter(|rule| rule.members.contains(to));
        let rule = rule.ok_or(MoveError::NotAMember)?;
        if self.is_automatic(chain) {
            return Ok(());
        }
        let signed = self.signed.as_ref().ok_or(MoveError::Unsigned)?;
        let statement = &signed.statement;
        let names_move = statement.says("scope", scope) && statement.says("to", to);
        let lists = |key: &str, value: String| statement.all(key).any(|it| it == value);
        let kind = statement.parse::<Kind>("kind");
        let for_scope = || {
            roster.count_signers(signed, |it| it.has_role(Role::Approver, Some(scope), Some(to)))
        };
        let as_rule_change = || {
            (roster.count_global_signers(signed, Role::Approver), rule.approvals.min(roster.quorum))
        };
        let (has, needs) = match statement.action() {
            _ if statement.parse("roster") != chain.first_hash() => {
                return Err(MoveError::OtherMove);
            }
            action::PROMOTE if names_move => {
                let silence = rule
                    .on_silence
                    .iter()
                    .find(|it| kind.is_some_and(|kind| it.kinds.contains(&kind)));
                (for_scope(), silence.map_or(rule.approvals, |it| it.people.min(rule.approvals)))
            }
            action::BREAK_GLASS if !roster.settings.break_glass => {
                return Err(MoveError::BreakGlassForbidden);
            }
            action::BREAK_GLASS if names_move && kind != Some(Kind::Switchover) => (for_scope(), 1),
            action::SCHEDULE if names_move => as_rule_change(),
            action::DRILL
                if names_move || statement.says("scope", scope) && statement.says("home", to) =>
            {
                as_rule_change()
            }
            action::DRAIN if lists("scope", scope.to_string()) => as_rule_change(),
            action::RESTORE | action::ADOPT if lists("holder", format!("{scope} {to}")) => {
                as_rule_change()
            }
            _ => return Err(MoveError::OtherMove),
        };
        if has >= needs { Ok(()) } else { Err(MoveError::TooFewSigners { has, needs }) }
    }
}
