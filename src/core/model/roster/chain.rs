//! The roster's entries as a chain, and the signatures that each entry needs.
//!
//! The first entry is signed by its own users, and every other by a quorum of the entry before it. Three kinds of entry
//! need less; each is recognized by its difference from the entry before it, never by its description.

use super::{Roster, count};
use crate::model::statement::{SignedStatement, action};
use crate::model::users::{OperatorId, Role};
use crate::types::position::Hash;
use crate::types::ssh::SshError;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// An entry of the chain, with the values that follow from its statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterEntry {
    pub record: RosterRecord,
    pub hash: Hash,
    pub roster: Roster,
}

/// An entry as the state machine stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterRecord {
    pub number: u64,
    pub signed: SignedStatement,
}

/// The reason why an entry's signatures suffice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryBasis {
    Quorum,
    /// An admin suspended a user.
    Suspension,
    /// The admin who suspended a user ended that, together with the user, because too few others were active.
    Reinstatement,
    /// Fewer approvers than the quorum replaced a user's keys. Only the nodes can enforce the delay before it.
    Recovery,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ChainError {
    #[error("roster entry {0} is malformed")]
    Malformed(u64),
    #[error("roster entry {0} does not follow the entry before it")]
    Unlinked(u64),
    #[error("roster entry {number} has an invalid signature of {user}: {error}")]
    InvalidSignature { number: u64, user: OperatorId, error: SshError },
    #[error("roster entry {number} is signed by {has} of the {needs} users that it needs")]
    TooFewSigners { number: u64, has: u32, needs: u32 },
    #[error("no roster entry has the hash {0}")]
    UnknownAnchor(Hash),
}

/// Consecutive entries from the first. Entries are shared, because the state machine is copied for every dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RosterChain(Vec<Arc<RosterEntry>>);

impl RosterChain {
    /// Builds a chain and checks its links, but no signature.
    pub fn link(entries: &[SignedStatement]) -> Result<Self, ChainError> {
        let mut chain = Self::default();
        entries.iter().try_for_each(|signed| chain.push_trusted(signed.clone()))?;
        Ok(chain)
    }

    /// Builds a chain that must contain the entry with the hash `anchor`. That hash vouches for all entries up to it,
    /// and each later one must have its signatures.
    pub fn verify(entries: &[SignedStatement], anchor: Hash) -> Result<Self, ChainError> {
        let position = entries.iter().position(|signed| signed.statement.hash() == anchor);
        let (trusted, rest) =
            entries.split_at(position.ok_or(ChainError::UnknownAnchor(anchor))? + 1);
        let mut chain = Self::link(trusted)?;
        rest.iter().try_for_each(|signed| chain.push(signed.clone()).map(drop))?;
        Ok(chain)
    }

    /// Appends an entry after checking its link and its signatures.
    pub fn push(&mut self, signed: SignedStatement) -> Result<EntryBasis, ChainError> {
        let entry = self.next_entry(signed)?;
        let (number, signed) = (entry.record.number, &entry.record.signed);
        signed.verify().map_err(|(user, error)| ChainError::InvalidSignature {
            number,
            user,
            error,
        })?;
        let basis = self.current().unwrap_or(&entry.roster).basis_for(&entry.roster, signed)?;
        self.0.push(Arc::new(entry));
        Ok(basis)
    }

    /// Appends an entry after checking only its link.
    pub fn push_trusted(&mut self, signed: SignedStatement) -> Result<(), ChainError> {
        self.0.push(Arc::new(self.next_entry(signed)?));
        Ok(())
    }

    /// Appends and verifies those of some consecutive entries that the chain lacks, and returns the basis of each. The
    /// chain is unchanged after an error.
    pub fn extend(&mut self, entries: &[SignedStatement]) -> Result<Vec<EntryBasis>, ChainError> {
        let mut longer = self.clone();
        let new = entries.iter().skip_while(|signed| self.contains(signed));
        let added = new.map(|signed| longer.push(signed.clone())).collect::<Result<_, _>>()?;
        *self = longer;
        Ok(added)
    }

    /// Replaces the entries from a stored record's number on with that record.
    pub(crate) fn load(&mut self, record: RosterRecord) {
        self.0.truncate(usize::try_from(record.number.saturating_sub(1)).unwrap_or(usize::MAX));
        // The state machine stores only entries that it has linked before.
        let _ = self.push_trusted(record.signed);
    }

    pub fn contains(&self, signed: &SignedStatement) -> bool {
        let known = signed.statement.parse("entry").and_then(|number| self.entry(number));
        known.is_some_and(|known| known.record.signed.statement == signed.statement)
    }

    /// Returns the entry with this number. The first has number 1.
    pub fn entry(&self, number: u64) -> Option<&RosterEntry> {
        self.0.get(usize::try_from(number).ok()?.checked_sub(1)?).map(Arc::as_ref)
    }

    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &RosterEntry> {
        self.0.iter().map(Arc::as_ref)
    }

    /// Returns the entries as they are sent and exported.
    pub fn statements(&self) -> Vec<SignedStatement> {
        self.entries().map(|entry| entry.record.signed.clone()).collect()
    }

    pub fn current(&self) -> Option<&Roster> {
        self.0.last().map(|entry| &entry.roster)
    }

    /// Returns the number of the last entry, or 0 if there is none.
    pub fn last_number(&self) -> u64 {
        self.current().map_or(0, |roster| roster.number)
    }

    /// Returns the hash that identifies the chain. Every later statement names it.
    pub fn first_hash(&self) -> Option<Hash> {
        self.0.first().map(|entry| entry.hash)
    }

    pub fn last_hash(&self) -> Option<Hash> {
        self.0.last().map(|entry| entry.hash)
    }

    fn next_entry(&self, signed: SignedStatement) -> Result<RosterEntry, ChainError> {
        let number = self.last_number() + 1;
        // Roster lines that a node has added to another kind of statement, such as a promotion's, do not count.
        let is_entry =
            matches!(signed.statement.action(), action::CHANGE_ROSTER | action::CONFIGURE);
        let roster = Roster::read(&signed.statement).filter(|_| is_entry);
        let roster = roster.ok_or(ChainError::Malformed(number))?;
        if (roster.number, roster.previous) != (number, self.last_hash()) {
            return Err(ChainError::Unlinked(number));
        }
        Ok(RosterEntry {
            hash: signed.statement.hash(),
            record: RosterRecord { number, signed },
            roster,
        })
    }
}

impl Roster {
    /// Returns whether a suspended user's own signature may count towards the end of the suspension.
    pub fn may_sign_own_reinstatement(&self, user: &OperatorId, signed: &SignedStatement) -> bool {
        let is_approver =
            self.users.get(user).is_some_and(|it| it.roles.has_global_role(Role::Approver));
        let suspender = self.suspended.get(user).filter(|by| !self.is_suspended(by));
        is_approver
            && count(self.active_with_role(Role::Approver)) < self.quorum
            && suspender.is_some_and(|by| self.is_signed_by(signed, by))
    }

    /// Decides whether the verified signatures in `signed` suffice to go from this roster to `next`.
    fn basis_for(&self, next: &Self, signed: &SignedStatement) -> Result<EntryBasis, ChainError> {
        let has = self.count_global_signers(signed, Role::Approver);
        let only_suspensions_differ = (self.quorum, &self.settings, &self.users, &self.rules)
            == (next.quorum, &next.settings, &next.users, &next.rules)
            && self.listed == next.listed;
        let is_suspension = || {
            let admins = self.active_with_role(Role::Admin);
            next.one_more_suspension_than(self)
                .is_some_and(|(_, by)| admins.contains(&by) && self.is_signed_by(signed, by))
        };
        let is_reinstatement = || {
            self.one_more_suspension_than(next).is_some_and(|(user, _)| {
                self.may_sign_own_reinstatement(user, signed) && self.is_signed_by(signed, user)
            })
        };
        let too_few = ChainError::TooFewSigners { number: next.number, has, needs: self.quorum };
        if has >= self.quorum {
            Ok(EntryBasis::Quorum)
        } else if signed.statement.action() != action::CHANGE_ROSTER {
            Err(too_few)
        } else if only_suspensions_differ && is_suspension() {
            Ok(EntryBasis::Suspension)
        } else if only_suspensions_differ && has + 1 == self.quorum && is_reinstatement() {
            Ok(EntryBasis::Reinstatement)
        } else if has > 0 && self.is_recovered_as(next) {
            Ok(EntryBasis::Recovery)
        } else {
            Err(too_few)
        }
    }

    /// Returns the one suspension, as user and admin, by which this roster's suspensions exceed those of `other`.
    fn one_more_suspension_than(&self, other: &Self) -> Option<(&OperatorId, &OperatorId)> {
        let (user, by) = self.suspended.iter().find(|(user, _)| !other.is_suspended(user))?;
        let rest = self.suspended.iter().filter(|(it, _)| *it != user);
        rest.eq(&other.suspended).then_some((user, by))
    }

    /// Returns whether `next` only gives one user's roles to a single new key.
    fn is_recovered_as(&self, next: &Self) -> bool {
        let lost = self.users.iter().find(|(id, user)| next.users.get(*id) != Some(user));
        let found = next.users.iter().find(|(id, user)| self.users.get(*id) != Some(user));
        let Some(((lost, before), (user, after))) = lost.zip(found) else { return false };
        let mut expected = Self { number: next.number, previous: next.previous, ..self.clone() };
        expected.users.remove(lost);
        expected.suspended.remove(lost);
        expected.remove_keyless(user);
        let is_replaced = !next.tls_keys_of(user).eq(self.tls_keys_of(user));
        expected.recover_tls_key(lost, user, next.tls_keys_of(user).next().filter(|_| is_replaced));
        let is_new = expected.users.insert(user.clone(), after.clone()).is_none();
        is_new && before.roles == after.roles && after.keys.len() == 1 && expected == *next
    }
}
