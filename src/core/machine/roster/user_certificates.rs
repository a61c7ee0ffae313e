//! Records the expiry of the certificates with which approvers connect.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{CommandResult, Outcome};
use crate::model::record::RecordKey;
use crate::model::user_certificate::{RecordedCertificate, UserCertificate};
use crate::model::users::{Actor, Role};

impl Machine {
    /// Returns the last known certificate of each approver who is not suspended.
    pub fn approver_certificates(&self) -> impl Iterator<Item = &RecordedCertificate> {
        self.roster.user_certificates.iter().filter(|it| {
            let user = &it.certificate.user;
            self.is_approver_anywhere(user) && !self.is_suspended(user)
        })
    }

    /// Returns whether a certificate is an approver's, and has replaced the one that is recorded.
    pub fn is_new_certificate(&self, seen: &UserCertificate) -> bool {
        let mut known = self.roster.user_certificates.iter().map(|it| &it.certificate);
        let known = known.find(|it| it.user == seen.user);
        self.is_approver_anywhere(&seen.user)
            && known.is_none_or(|it| it.seen_at < seen.seen_at && it.until != seen.until)
    }

    pub(in crate::machine) fn record_certificate(
        &mut self,
        context: &mut ApplyContext,
        seen: &UserCertificate,
    ) -> CommandResult {
        if !matches!(context.actor, Actor::Node(_)) {
            return Err(context.not_allowed(Role::Admin));
        }
        if self.is_new_certificate(seen) {
            let mut all = std::mem::take(&mut self.roster.user_certificates);
            all.retain(|RecordedCertificate { certificate: it, .. }| {
                it.user != seen.user && self.is_approver_anywhere(&it.user)
            });
            all.push(RecordedCertificate { certificate: seen.clone(), recorded: context.at });
            self.roster.user_certificates = all;
            context.mark_record_changed(RecordKey::UserCertificates);
        }
        Ok(Outcome::Done)
    }
}
