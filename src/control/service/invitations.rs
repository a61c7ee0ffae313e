//! Operations with which a new user joins: the invitation, its use, and the delivery of the user's certificate.

use super::roster::{NAMES_BYTES_MAX, check_signing_key};
use super::submit::check_size;
use super::{ReadQuery, Service};
use crate::caller::{Caller, Permission, check};
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::command::signing::DeliverCertificate;
use cryptorun_core::model::enrollment::{Invitation, Invite, Join, PEM_BYTES_MAX};
use cryptorun_core::model::users::{Actor, Role};
use cryptorun_core::wire::{Accepted, CertificateDelivery};

impl Service {
    /// Handles `POST /v1/invitations`.
    pub async fn invite(
        &self,
        caller: &Caller,
        key: Option<&str>,
        invite: Invite,
    ) -> ApiResult<Accepted> {
        check_size("an invitation", &invite, NAMES_BYTES_MAX)?;
        self.submit(caller, key, Command::Invite(invite)).await
    }

    /// Handles `GET /v1/invitations/{guest}`.
    pub async fn invitation(
        &self,
        caller: &Caller,
        guest: &str,
        query: ReadQuery,
    ) -> ApiResult<Invitation> {
        self.prepare_read(query).await?;
        self.read_machine(|machine, _| {
            if !is_guest(caller, guest) {
                check(&caller.actor, machine, Permission::Role(Role::Reader), None, None)?;
            }
            Ok(machine.invitation(guest)?.clone())
        })
    }

    /// Handles `POST /v1/invitations/{guest}/join`.
    pub async fn join(
        &self,
        caller: &Caller,
        key: Option<&str>,
        guest: &str,
        join: Join,
    ) -> ApiResult<Accepted> {
        if !is_guest(caller, guest) {
            let why = format!("{} may not use another invitation than its own", caller.actor);
            return Err(RequestFailure::forbidden(why));
        }
        check_signing_key(&join.key)?;
        check_pem_size("a certificate request", &join.certificate_request)?;
        // This node may not have applied a new invitation yet.
        self.prepare_read(ReadQuery::default()).await?;
        self.submit(caller, key, Command::Join(join)).await
    }

    /// Handles `POST /v1/invitations/{guest}/certificate`.
    pub async fn deliver_certificate(
        &self,
        caller: &Caller,
        key: Option<&str>,
        guest: &str,
        CertificateDelivery { certificate }: CertificateDelivery,
    ) -> ApiResult<Accepted> {
        check_size("an invitation's name", &guest, NAMES_BYTES_MAX)?;
        check_pem_size("a certificate", &certificate)?;
        let delivery = DeliverCertificate { guest: guest.to_owned(), certificate };
        self.submit(caller, key, Command::DeliverCertificate(delivery)).await
    }
}

/// Returns whether the caller presents the certificate of the invitation `guest`.
fn is_guest(caller: &Caller, guest: &str) -> bool {
    matches!(&caller.actor, Actor::Service(name) if name == guest)
}

fn check_pem_size(what: &str, pem: &str) -> ApiResult<()> {
    if pem.len() > PEM_BYTES_MAX {
        let why = format!("{what} may have at most {PEM_BYTES_MAX} bytes");
        return Err(RequestFailure::bad_request(why));
    }
    Ok(())
}
