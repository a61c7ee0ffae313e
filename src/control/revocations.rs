//! Keeps this node's revoked certificates and the replicated ones in step, so that an older revocation list on a host
//! undoes nothing, even after a restart.

use crate::service::Service;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::command::signing::Revoke;
use cryptorun_core::model::revocation::{REVOCATIONS_MAX, RevokedCertificate};
use cryptorun_core::model::users::Actor;
use cryptorun_platform::boxed;
use cryptorun_platform::tls::TlsStore;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of certificates in one command. Its audit entry lists them all.
const BATCH_MAX: usize = 64;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the task is aborted or the log stops.
#[boxed]
pub(crate) async fn run(service: Service, tls: Arc<TlsStore>) {
    tokio::select! {
        () = follow_replicated(&service, &tls) => {}
        () = replicate_own(&service, &tls) => {}
        () = report_older_lists(&service, &tls) => {}
    }
}

/// Makes this node refuse the certificates that are revoked in its copy of the state.
pub(crate) fn apply_replicated(service: &Service, tls: &TlsStore) {
    tls.revoke(service.read_machine(|machine, _| machine.revoked_certificates().clone()));
}

async fn follow_replicated(service: &Service, tls: &TlsStore) {
    let mut last_change = service.log().last_change();
    let mut applied = 0;
    loop {
        // The set only grows, so its size tells whether it has changed.
        let count = service.read_machine(|machine, _| machine.revoked_certificates().len());
        if std::mem::replace(&mut applied, count) != count {
            apply_replicated(service, tls);
        }
        if last_change.changed().await.is_err() {
            return;
        }
    }
}

async fn replicate_own(service: &Service, tls: &TlsStore) {
    let mut changes = tls.changes();
    loop {
        let own = tls.revoked();
        while !replicate_batch(service, &own).await {}
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Proposes some of the certificates that the state lacks, or waits if that is not possible now. Returns whether
/// nothing is left to propose.
async fn replicate_batch(service: &Service, own: &BTreeSet<RevokedCertificate>) -> bool {
    let (missing, room, is_initialized) = service.read_machine(|machine, _| {
        let known = machine.revoked_certificates();
        let missing = own.difference(known).filter(|it| it.is_well_formed()).take(BATCH_MAX);
        let room = REVOCATIONS_MAX.saturating_sub(known.len());
        (missing.cloned().collect::<Vec<_>>(), room, machine.cluster().is_some())
    });
    if missing.is_empty() {
        return true;
    }
    if room == 0 {
        tracing::warn!(
            limit = REVOCATIONS_MAX,
            "too many revoked certificates to replicate; further ones rely on each host's list"
        );
        return true;
    }
    if is_initialized {
        let command =
            Command::Revoke(Revoke { certificates: missing.into_iter().take(room).collect() });
        if let Err(error) = service.propose(Actor::Node(service.log().node()), None, command).await
        {
            tracing::debug!(%error, "cannot replicate revoked certificates yet");
        }
    }
    // This also lets a follower apply its own proposal before it compares again.
    tokio::time::sleep(RETRY_INTERVAL).await;
    false
}

/// Reports each time that this node's list loses entries. A list that has never had them is merely not renewed yet.
async fn report_older_lists(service: &Service, tls: &TlsStore) {
    let mut changes = tls.changes();
    let mut reported = BTreeSet::new();
    loop {
        let dropped = tls.dropped_revocations();
        if !dropped.is_subset(&reported) {
            let count = dropped.len();
            tracing::warn!(
                count,
                "the new revocation list lacks certificates, which stay revoked; run `cryptorun cluster certs`"
            );
            let certificates = if count == 1 { "certificate stays" } else { "certificates stay" };
            let why =
                format!("an older revocation list was refused: {count} {certificates} revoked");
            service.record_denial(Actor::Node(service.log().node()), "certificates", &why);
        }
        reported = dropped;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::access_denials;
    use crate::tests::world::World;
    use cryptorun_platform::identity::{IdentityClass, SpiffeId};
    use cryptorun_platform::pki::{Authority, Validity};
    use cryptorun_platform::tls::TlsFiles;
    use tempfile::TempDir;

    /// A node's credential files, with the node's tasks running on them.
    struct Host {
        ca: Arc<Authority>,
        folder: TempDir,
        tls: Arc<TlsStore>,
    }

    fn one_hour() -> Validity {
        Validity::from_now(Duration::from_secs(3600))
    }

    /// Returns a list that revokes the serial numbers from 1 to `count`.
    fn list(ca: &Authority, count: u8) -> String {
        ca.revoke(&(1..=count).map(|serial| vec![serial]).collect::<Vec<_>>(), one_hour()).unwrap()
    }

    impl Host {
        fn start(world: &World, ca: &Arc<Authority>, revoked: u8) -> Self {
            let folder = tempfile::tempdir().unwrap();
            let id = SpiffeId::new("test.example", "trial", IdentityClass::Node, "us-east-1", "1");
            ca.issue(&id.unwrap(), one_hour()).unwrap().write(ca, folder.path()).unwrap();
            std::fs::write(folder.path().join("crl.pem"), list(ca, revoked)).unwrap();
            let tls = TlsStore::load(TlsFiles::in_folder(folder.path())).unwrap();
            tokio::spawn(run(world.service.clone(), tls.clone()));
            Self { ca: ca.clone(), folder, tls }
        }

        async fn install(&self, revoked: u8) {
            std::fs::write(self.folder.path().join("crl.pem"), list(&self.ca, revoked)).unwrap();
            self.tls.reload().unwrap();
            settle().await;
        }
    }

    /// Advances the paused clock until all retries have run.
    async fn settle() {
        tokio::time::sleep(RETRY_INTERVAL * 5).await;
    }

    fn ca() -> Arc<Authority> {
        Arc::new(Authority::new("test.example", "trial").unwrap())
    }

    fn audited(world: &World, is_wanted: fn(&str) -> bool) -> Vec<String> {
        let (machine, _) = world.log.machine();
        let entries = machine.audit().values().filter(|it| it.subject == "certificates");
        entries.filter(|it| is_wanted(&it.action)).map(|it| it.detail.clone()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn list_is_replicated_in_batches() {
        let (world, ca) = (World::initialized().await, ca());
        let (first, second) = (Host::start(&world, &ca, 100), Host::start(&world, &ca, 0));
        settle().await;
        settle().await;
        assert_eq!(second.tls.revoked(), first.tls.revoked());
        assert_eq!(audited(&world, |action| action == "revoke").len(), 2);

        let restarted = Host::start(&world, &ca, 0);
        apply_replicated(&world.service, &restarted.tls);
        assert_eq!(restarted.tls.revoked().len(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn older_list_is_audited_once_and_a_list_that_is_not_renewed_yet_is_not() {
        let (world, ca) = (World::initialized().await, ca());
        tokio::spawn(access_denials::run(world.service.clone()));
        let (first, second) = (Host::start(&world, &ca, 0), Host::start(&world, &ca, 0));
        let refusals = || audited(&world, |action| action != "revoke");
        first.install(2).await;
        second.install(0).await;
        assert_eq!((second.tls.revoked().len(), refusals().len()), (2, 0));
        for _ in 0..2 {
            first.install(0).await;
            world.clock.advance(Duration::from_secs(3600));
        }
        assert_eq!(
            refusals(),
            ["an older revocation list was refused: 2 certificates stay revoked"]
        );
    }
}
