//! The users who have access now, and the certificates that have none.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::signing::Revoke;
use crate::model::command::{CommandResult, Outcome};
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem};
use crate::model::revocation::{REVOCATIONS_MAX, RevokedCertificate};
use crate::model::users::{Actor, OperatorId, PeopleTable, Person, Role};
use crate::types::text::comma_list;
use std::collections::BTreeSet;

impl Machine {
    /// Returns a configured user's roles, or `None` while the user is suspended.
    pub fn user(&self, id: &OperatorId) -> Option<&Person> {
        self.cluster.as_ref()?.config.people.get(id).filter(|_| !self.is_suspended(id))
    }

    /// Returns the configured users and services that are not suspended.
    pub fn users(&self) -> impl Iterator<Item = (&OperatorId, &Person)> {
        let all = self.cluster.iter().flat_map(|cluster| &cluster.config.people);
        all.filter(|(id, _)| !self.is_suspended(id))
    }

    pub fn is_suspended(&self, id: &OperatorId) -> bool {
        self.roster().is_some_and(|roster| roster.is_suspended(id))
    }

    /// Returns the table with which workers authorize requests and verify moves.
    pub fn people_table(&self) -> Option<PeopleTable> {
        Some(PeopleTable {
            version: self.cluster.as_ref()?.config.version,
            people: self.users().map(|(id, person)| (id.clone(), person.clone())).collect(),
            roster: self.roster.signing.chain.statements(),
            revoked: self.roster.signing.revoked.clone(),
            workers: self.tls_key_proofs(),
            tls_keys: self.bound_keys(),
        })
    }

    pub fn revoked_certificates(&self) -> &BTreeSet<RevokedCertificate> {
        &self.roster.signing.revoked
    }

    /// Adds the certificates that a node has found in a revocation list.
    pub(in crate::machine) fn revoke(
        &mut self,
        context: &mut ApplyContext,
        revoke: &Revoke,
    ) -> CommandResult {
        if !matches!(context.actor, Actor::Node(_)) {
            return Err(context.not_allowed(Role::Admin));
        }
        let new = &revoke.certificates - &self.roster.signing.revoked;
        Operation::Revoke.require(
            new.iter().all(RevokedCertificate::is_well_formed),
            Problem::MalformedRevocation,
        )?;
        let fits = self.roster.signing.revoked.len() + new.len() <= REVOCATIONS_MAX;
        Operation::Revoke.require(fits, Problem::TooManyRevocations { max: REVOCATIONS_MAX })?;
        if !new.is_empty() {
            self.append_audit(context, "revoke", "certificates", &comma_list(&new));
            self.roster.signing.revoked.extend(new);
            context.mark_record_changed(RecordKey::Revocations);
            self.announce_users(context);
        }
        Ok(Outcome::Done)
    }
}
