//! A worker's own record of the roster and of the region that may hold each scope.
//!
//! Invariants:
//! 1. The chain only grows, and only by entries that have their signatures. Only the worker's settings can replace it.
//! 2. A scope's region changes only with a [`MoveProof`] that was not used before.
//! 3. No clock is used, because a worker that was down must accept what happened in the meantime.

use super::chain::{ChainError, RosterChain};
use super::moves::{MoveError, MoveProof};
use crate::model::roster::moves::EndedStatement;
use crate::model::scope::{Epoch, ScopeId};
use crate::model::statement::{SignedStatement, Statement, action};
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of used statements that are remembered for each scope.
const USED_STATEMENTS_MAX: usize = 256;
/// The same for ended statements. None is ever dropped, because a dishonest node could then push out the real ones.
const ENDED_STATEMENTS_MAX: usize = 4096;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PinnedRoster {
    pub chain: RosterChain,
    pub holders: BTreeMap<ScopeId, VerifiedHolder>,
}

/// The region that a worker has verified as a scope's holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedHolder {
    pub region: RegionName,
    /// The token of the latest accepted epoch.
    pub token: Token,
    /// The latest roster entry under which the scope was still in this region. Older entries cannot prove a later move.
    roster: u64,
    /// A promotion that was signed at a lower token is out of date.
    moved_at: Token,
    /// The [`use_of`] each statement that names no token and has been carried out, oldest first.
    used: VecDeque<Hash>,
    /// The hashes of the statements that any node has reported as ended.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    ended: BTreeSet<Hash>,
}

impl PinnedRoster {
    /// Takes the entries that the cluster has sent. The first chain is trusted, unless the worker's settings name the
    /// hash `anchor` of an entry. An anchor that the pinned chain lacks lets a chain that has it replace the pinned one.
    pub fn update(
        &mut self,
        entries: &[SignedStatement],
        anchor: Option<Hash>,
    ) -> Result<(), ChainError> {
        let is_pinned = |hash: &Hash| self.chain.entries().any(|entry| entry.hash == *hash);
        let replacement = match anchor.filter(|hash| !is_pinned(hash)) {
            Some(anchor) => RosterChain::verify(entries, anchor),
            None if self.chain.current().is_none() => RosterChain::link(entries),
            None => return self.chain.extend(entries).map(drop),
        };
        let chain = match replacement {
            // The settings may be an older copy, which must not stop the pinned chain from growing.
            Err(ChainError::UnknownAnchor(_)) if self.chain.current().is_some() => {
                return self.chain.extend(entries).map(drop);
            }
            other => other?,
        };
        if self.chain.entries().any(|entry| !chain.contains(&entry.record.signed)) {
            self.holders.clear();
        }
        self.chain = chain;
        Ok(())
    }

    /// Checks a scope's latest epoch, which the cluster has sent with its roster entry's number and the proof of the
    /// scope's latest move, and records an accepted one. Without a pinned rule for the scope, nothing is recorded.
    pub fn check_epoch(
        &mut self,
        scope: &ScopeId,
        epoch: Option<&Epoch>,
        roster: u64,
        proof: Option<&MoveProof>,
    ) -> Result<(), MoveError> {
        let Some(rule) = self.chain.entries().rev().find_map(|it| it.roster.rules.get(scope))
        else {
            return Ok(());
        };
        let holder = self.holders.entry(scope.clone()).or_insert_with(|| VerifiedHolder {
            region: rule.first.clone(),
            token: Token::NONE,
            roster: rule.since,
            moved_at: Token::NONE,
            used: VecDeque::new(),
            ended: BTreeSet::new(),
        });
        if holder.roster < rule.since {
            // The scope was retired and added again.
            (holder.region, holder.roster) = (rule.first.clone(), rule.since);
        }
        // An earlier epoch comes from a node that lags or was restored. It changes nothing.
        let Some(epoch) = epoch.filter(|it| it.token > holder.token || it.region == holder.region)
        else {
            return Ok(());
        };
        let proof = proof.filter(|it| it.scope == *scope && it.to == epoch.region);
        // The users who signed a restore have brought back the drills that were cancelled after its backup.
        let is_restore = |it: &MoveProof| {
            it.signed.as_ref().is_some_and(|it| it.statement.action() == action::RESTORE)
                && holder.verify_move(it, &self.chain).is_ok()
        };
        if epoch.token.incarnation > holder.token.incarnation && proof.is_some_and(is_restore) {
            holder.ended.clear();
        }
        if epoch.region != holder.region {
            holder.verify_move(proof.ok_or(MoveError::Unsigned)?, &self.chain)?;
            holder.region = epoch.region.clone();
        }
        if epoch.token >= holder.token {
            holder.token = epoch.token;
            holder.roster = holder.roster.max(roster.min(self.chain.last_number()));
            proof.into_iter().for_each(|proof| holder.mark_used(proof));
        }
        Ok(())
    }

    /// Remembers ended statements. One that may prove an epoch which this worker has yet to accept is left for later.
    pub fn note_ended(&mut self, scope: &ScopeId, ended: &[EndedStatement]) {
        let Some(holder) = self.holders.get_mut(scope) else { return };
        let room = ENDED_STATEMENTS_MAX.saturating_sub(holder.ended.len());
        holder.ended.extend(
            ended.iter().filter(|it| it.token <= holder.token).map(|it| it.hash).take(room),
        );
    }

    /// Returns whether a region may write a scope. Any region may until a roster is pinned.
    pub fn may_write(&self, scope: &ScopeId, region: &RegionName) -> bool {
        self.chain.current().is_none()
            || self.holders.get(scope).is_some_and(|it| it.region == *region)
    }
}

impl VerifiedHolder {
    fn verify_move(&self, proof: &MoveProof, chain: &RosterChain) -> Result<(), MoveError> {
        let proof = MoveProof { roster: proof.roster.max(self.roster), ..proof.clone() };
        proof.verify(chain)?;
        let is_replayed =
            proof.signed.as_ref().is_some_and(|SignedStatement { statement, .. }| {
                statement.parse::<Token>("epoch").is_some_and(|signed_at| signed_at < self.moved_at)
                    || use_of(statement, &proof.to).is_some_and(|it| self.used.contains(&it))
            });
        let has_ended =
            proof.signed.as_ref().is_some_and(|it| self.ended.contains(&it.statement.hash()));
        match () {
            () if proof.is_automatic(chain) => Ok(()),
            () if is_replayed => Err(MoveError::Replayed),
            () if has_ended => Err(MoveError::Ended),
            () => Ok(()),
        }
    }

    fn mark_used(&mut self, proof: &MoveProof) {
        self.moved_at = self.moved_at.max(proof.token);
        let Some(SignedStatement { statement, .. }) = &proof.signed else { return };
        let Some(used) = use_of(statement, &proof.to) else { return };
        if let Some(Token { incarnation, epoch }) = statement.parse("epoch") {
            self.moved_at =
                self.moved_at.max(Token { incarnation, epoch: epoch.saturating_add(1) });
        } else if !self.used.contains(&used) {
            self.used.push_back(used);
            self.used.drain(..self.used.len().saturating_sub(USED_STATEMENTS_MAX));
        }
    }
}

/// Identifies the use of a statement for a move. A drain's statement has two uses: the way out, and the way back. A
/// drill's statement may be used any number of times, and has none.
pub fn use_of(statement: &Statement, to: &RegionName) -> Option<Hash> {
    let is_away = statement.action() == action::DRAIN && !statement.says("region", to);
    let used = if is_away { Hash::of(&statement.hash().0) } else { statement.hash() };
    (statement.action() != action::DRILL).then_some(used)
}
