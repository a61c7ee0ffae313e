//! Commands for invitations, and for the keys that users offer before there is a roster.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::signing::{DeliverCertificate, OfferKey};
use crate::model::command::{CommandResult, Outcome};
use crate::model::enrollment::{
    Enrollment, GUEST_PREFIX, INVITATION_LIFETIME, INVITATIONS_MAX, Invitation, Invite, Join,
    PEM_BYTES_MAX,
};
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::roster::change::{self, RosterChange};
use crate::model::rules::RuleDiff;
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::ssh::PublicKey;
use crate::types::time::Stamp;

const NAME_BYTES_MAX: usize = 64;

impl Machine {
    pub fn enrollment(&self) -> &Enrollment {
        &self.roster.signing.enrollment
    }

    /// Returns the invitation whose certificate has this service name.
    ///
    /// # Errors
    /// There is none, or it has expired.
    pub fn invitation(&self, guest: &str) -> Result<&Invitation, Refusal> {
        let found = self
            .roster
            .signing
            .enrollment
            .invitations
            .get(guest)
            .filter(|it| !it.has_expired(self.clock.now));
        found.ok_or_else(|| refusal(Problem::InvitationExpired))
    }

    pub(in crate::machine) fn offer_key(
        &mut self,
        context: &mut ApplyContext,
        offer: &OfferKey,
    ) -> CommandResult {
        let user = context.require_user(Role::Approver)?;
        if !self.is_approver_anywhere(&user) {
            return Err(context.not_allowed(Role::Approver));
        }
        change::require(self.roster().is_none(), Problem::SigningOn)?;
        change::validate_key(&offer.key)?;
        self.store_offered_key(context, &user, &offer.key);
        Ok(Outcome::Done)
    }

    fn store_offered_key(
        &mut self,
        context: &mut ApplyContext,
        user: &OperatorId,
        key: &PublicKey,
    ) {
        self.change_enrollment(context, |it| {
            drop(it.offered_keys.insert(user.clone(), key.clone()))
        });
        self.append_audit(context, "offer_key", &user.0, &key.fingerprint());
    }

    /// Records an invitation, in place of any earlier one for the same user.
    pub(in crate::machine) fn invite(
        &mut self,
        context: &mut ApplyContext,
        invite: &Invite,
    ) -> CommandResult {
        let Invite { guest, user, recovers, unsigned } = invite;
        let role = if recovers.is_some() { Role::Approver } else { Role::Admin };
        let by = context.require_user(role)?;
        self.require_global_role(&by, role)?;
        let is_enrolled =
            |lost| self.roster().is_some_and(|roster| roster.users.contains_key(lost));
        let others = self
            .roster
            .signing
            .enrollment
            .invitations
            .values()
            .filter(|it| it.invite.user != *user);
        let problem = match recovers {
            _ if !guest.starts_with(GUEST_PREFIX)
                || guest.len().max(user.0.len()) > NAME_BYTES_MAX =>
            {
                Some(Problem::InvitationNames { max_bytes: NAME_BYTES_MAX })
            }
            _ if user.is_service() => Some(Problem::InvitedService { user: user.clone() }),
            _ if others.count() >= INVITATIONS_MAX => Some(Problem::TooManyInvitations),
            Some(lost) if !is_enrolled(lost) => Some(Problem::NotEnrolled { user: lost.clone() }),
            None if *unsigned => Some(Problem::UnsignedInvitation),
            None if self.cluster.as_ref().is_none_or(|it| !it.config.people.contains_key(user)) => {
                Some(Problem::InvitedUnknown { user: user.clone() })
            }
            _ => None,
        };
        problem.map_or(Ok(()), |why| Err(refusal(why)))?;
        let expires = Stamp {
            log: context.now() + INVITATION_LIFETIME,
            wall: context.at.wall + INVITATION_LIFETIME,
        };
        let invitation = Invitation {
            invite: invite.clone(),
            by,
            expires,
            joined: None,
            rule: None,
            certificate: None,
        };
        self.change_enrollment(context, |it| {
            it.invitations.retain(|_, earlier| earlier.invite.user != *user);
            it.invitations.insert(guest.clone(), invitation);
        });
        let purpose = recovers.as_ref().map(|lost| format!(", to replace the keys of {lost}"));
        let detail = format!("until {}{}", expires.wall, purpose.unwrap_or_default());
        self.append_audit(context, "invite", &user.0, &detail);
        Ok(Outcome::Done)
    }

    /// Uses an invitation, and requests the new key's enrollment in the inviter's name. Repeating the command with the
    /// same keys requests it again if the earlier request has ended.
    pub(in crate::machine) fn join(
        &mut self,
        context: &mut ApplyContext,
        join: &Join,
    ) -> CommandResult {
        let Actor::Service(guest) = context.actor else {
            return Err(context.not_allowed(Role::Reader));
        };
        let Invitation { invite, by, joined, rule, .. } = self.invitation(guest)?.clone();
        if joined.as_ref().is_some_and(|earlier| earlier != join) {
            return Err(refusal(Problem::InvitationUsed));
        }
        join.key.validate().map_err(|error| refusal(Problem::Key { error }))?;
        check_pem_length(&join.certificate_request)?;
        let is_waiting =
            rule.and_then(|id| self.rules.changes.get(&id)).is_some_and(|rule| rule.is_open());
        let change = self.enrollment_change(&invite, join).filter(|_| !is_waiting);
        if let Some(change) = &change {
            self.roster_after(change, &Actor::Person(by.clone()))?;
        }
        let user = &invite.user;
        if joined.is_none() {
            self.append_audit(
                context,
                "join",
                &user.0,
                &format!("with the key {}", join.key.fingerprint()),
            );
            if self.roster().is_none() && self.is_approver_anywhere(user) {
                self.store_offered_key(context, user, &join.key);
            }
        }
        let reason = Some(format!("{user} accepted an invitation"));
        let opened = change.map(|change| {
            self.act_as(context, by.clone(), |machine, context| {
                machine.open_rule(context, Actor::Person(by.clone()), change, reason)
            })
        });
        self.change_invitation(context, guest, |it| {
            (it.joined, it.rule) = (Some(join.clone()), opened.or(rule))
        });
        let waiting = opened
            .or(rule)
            .and_then(|id| self.rules.changes.get(&id))
            .filter(|rule| rule.is_open());
        Ok(waiting.map_or(Outcome::Done, |it| Outcome::Rule {
            id: it.id,
            people_missing: it.approvals_missing(),
        }))
    }

    /// Returns the change that enrolls an invited user's keys, or `None` if they need no signatures.
    fn enrollment_change(&self, invite: &Invite, join: &Join) -> Option<RuleDiff> {
        let roster = self.roster()?;
        let is_new = roster.owner(&join.key) != Some(&invite.user);
        let (user, key) = (invite.user.clone(), join.key.clone());
        let tls = join.tls.clone().filter(|_| roster.is_complete());
        Some(RuleDiff::Roster(match invite.recovers.clone() {
            Some(lost) if is_new => {
                RosterChange::Recover { lost, user, key, unsigned: invite.unsigned, tls }
            }
            None if is_new && self.is_approver_anywhere(&user) => {
                RosterChange::AddKey { user, key, tls }
            }
            _ => RosterChange::admit_tls_key(
                &user,
                tls.filter(|it| self.needs_admission(&user, it))?,
            ),
        }))
    }

    pub(in crate::machine) fn deliver_certificate(
        &mut self,
        context: &mut ApplyContext,
        delivery: &DeliverCertificate,
    ) -> CommandResult {
        let who = context.require_user(Role::Admin)?;
        let Invitation { invite, by, joined, .. } = self.invitation(&delivery.guest)?.clone();
        self.require_global_role(&who, if who == by { Role::Approver } else { Role::Admin })?;
        joined.ok_or_else(|| refusal(Problem::InvitationUnused { user: invite.user.clone() }))?;
        check_pem_length(&delivery.certificate)?;
        self.change_invitation(context, &delivery.guest, |it| {
            it.certificate = Some(delivery.certificate.clone())
        });
        self.append_audit(context, "certificate", &invite.user.0, "issued for an invitation");
        Ok(Outcome::Done)
    }

    pub(in crate::machine) fn forget_invitations(&mut self, context: &mut ApplyContext) {
        let now = context.at;
        if self.roster.signing.enrollment.invitations.values().any(|it| it.has_expired(now)) {
            self.change_enrollment(context, |all| {
                all.invitations.retain(|_, it| !it.has_expired(now))
            });
        }
    }

    /// Returns whether a configured user, suspended or not, has the role `approver` for any tier or region.
    pub(in crate::machine) fn is_approver_anywhere(&self, user: &OperatorId) -> bool {
        let person = self.cluster.as_ref().and_then(|cluster| cluster.config.people.get(user));
        person.is_some_and(|it| it.has_role(Role::Approver, None, None))
    }

    fn change_invitation(
        &mut self,
        context: &mut ApplyContext,
        guest: &str,
        change: impl FnOnce(&mut Invitation),
    ) {
        self.change_enrollment(context, |all| all.invitations.get_mut(guest).map_or((), change));
    }

    pub(super) fn change_enrollment(
        &mut self,
        context: &mut ApplyContext,
        change: impl FnOnce(&mut Enrollment),
    ) {
        let before = self.roster.signing.enrollment.clone();
        change(&mut self.roster.signing.enrollment);
        if self.roster.signing.enrollment != before {
            context.mark_record_changed(RecordKey::Enrollment);
        }
    }
}

fn check_pem_length(text: &str) -> Result<(), Refusal> {
    Operation::Invitation.require(text.len() <= PEM_BYTES_MAX, Problem::PemTooLong)
}

fn refusal(why: Problem) -> Refusal {
    Operation::Invitation.refuse(why)
}
