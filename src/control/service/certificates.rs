//! Records the certificates that this node sees, so that keys are bound and expiries are announced.

use crate::caller::node_number;
use crate::service::Service;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::session::worker_name;
use cryptorun_core::model::tls_key::{SeenCertificate, TlsKey};
use cryptorun_core::model::users::{Actor, OperatorId};
use cryptorun_core::wire::Presented;
use cryptorun_platform::boxed;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

#[boxed]
pub(crate) async fn record_continuously(service: Service) {
    loop {
        service.record_certificates().await;
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Service {
    /// Records this node's certificate and those of its callers. The next call repeats a proposal that fails.
    pub(crate) async fn record_certificates(&self) {
        let Some(tls) = &self.deps().tls else { return };
        let own = tls.presents().into_iter().map(|it| (it, true));
        for (presented, is_own) in own.chain(tls.presented().into_iter().map(|it| (it, false))) {
            let new = self.read_machine(|machine, _| {
                seen(machine, &presented, is_own).filter(|it| machine.is_new_certificate(it))
            });
            let (node, Some(new)) = (Actor::Node(self.log().node()), new) else { continue };
            if self.propose(node, None, Command::RecordCertificate(new)).await.is_err() {
                return;
            }
        }
    }
}

/// Returns the record of a certificate, unless it may be an impostor's that claims to be a node or a worker.
fn seen(machine: &Machine, presented: &Presented, is_own: bool) -> Option<SeenCertificate> {
    let Presented { id, certificate, at } = presented;
    let id: SpiffeId = id.parse().ok()?;
    let user = match id.class {
        IdentityClass::Node => OperatorId::of_node(node_number(&id.id).filter(|_| is_own)?),
        IdentityClass::Worker => machine
            .admits_worker(&worker_name(&id.region, &id.id), certificate.key)
            .then(|| OperatorId::of_worker(&id.id))?,
        _ => id.user()?,
    };
    let tls = Some(TlsKey { region: id.region.as_str().into(), key: certificate.key });
    Some(SeenCertificate {
        user,
        tls,
        seen_at: *at,
        renew_from: certificate.renew_from,
        until: certificate.until,
    })
}
