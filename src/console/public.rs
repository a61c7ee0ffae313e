//! The approval page: a console that anyone can reach, and on which users approve with a passkey (`docs/phone.md`).
//!
//! Invariants:
//! 1. The process holds no power: it has a service's certificate, at most the role `reader`, and no signing key.
//! 2. A request without the nonce of a statement receives nothing about the cluster.
//! 3. Only a signature that this process has verified, by a passkey in the roster, is sent to the cluster.

mod certificate;
mod listener;
mod passkeys;
mod relay;
pub mod routes;
pub mod site;

use crate::monitor::Monitor;
use certificate::ReloadingCertificate;
use clap::Args;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_platform::telemetry::{self, LogFormat};
use cryptorun_platform::tls::TlsStore;
use cryptorun_view::client::{CliClient, HEDGE_AFTER};
use cryptorun_view::failure::Failure;
use site::ApprovalSite;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SERVICE_HINT: &str = "add `service:approval-page: reader` to the users in deploy.yaml, and use the bundle that \
                            `cryptorun deploy render` writes to services/approval-page";

#[derive(Clone, Debug, Default, Args)]
pub struct PublicArgs {
    /// Serve only the pages on which users approve with a passkey, with a service's certificate
    #[arg(long, requires = "listen", conflicts_with = "port")]
    pub public: bool,
    /// Address for --public, such as 0.0.0.0:443; without --tls-cert, only a loopback address
    #[arg(long, value_name = "IP:PORT", requires = "public")]
    pub listen: Option<SocketAddr>,
    /// Certificate chain for the approval page's host name, in PEM; reloaded when it changes
    #[arg(long, value_name = "FILE", requires_all = ["public", "tls_key"])]
    pub tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert, in PEM
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
}

impl PublicArgs {
    /// Returns the address to listen on, unless the process would hold power or send links unencrypted.
    pub fn check(
        &self,
        identity: &SpiffeId,
        signing_key: Option<&Path>,
    ) -> Result<SocketAddr, Failure> {
        if identity.class != IdentityClass::Service {
            let SpiffeId { class, id, .. } = identity;
            return Err(cannot_serve(
                format_args!("it needs a service's certificate, not that of the {class} {id}"),
                SERVICE_HINT,
            ));
        }
        if let Some(path) = signing_key {
            return Err(cannot_serve(
                format_args!("it must not hold a signing key, and has {}", path.display()),
                "move that key off this host, and do not set --signing-key or CRYPTORUN_SIGNING_KEY",
            ));
        }
        let is_private = |it: &SocketAddr| self.tls_cert.is_some() || it.ip().is_loopback();
        self.listen.filter(is_private).ok_or_else(|| {
            cannot_serve(
                "plain HTTP is allowed only on loopback",
                "add --tls-cert and --tls-key, or listen on 127.0.0.1 behind a reverse proxy",
            )
        })
    }

    /// Serves the approval page until SIGINT or SIGTERM.
    pub async fn serve(
        &self,
        monitor: Monitor,
        tls: Arc<TlsStore>,
        signing_key: Option<&Path>,
    ) -> Result<(), Failure> {
        let address = self.check(&tls.id(), signing_key)?;
        let files = self.tls_cert.clone().zip(self.tls_key.clone());
        let certificate =
            files.map(|(cert, key)| ReloadingCertificate::load(cert, key)).transpose()?;
        let client: CliClient = monitor.client().with_hedged_reads(HEDGE_AFTER);
        let site = Arc::new(ApprovalSite::connect(monitor, client).await?);
        let cannot_listen = |error| {
            Failure::check_hint(
                format_args!("cannot listen on {address}: {error}"),
                "choose another address; a port below 1024 needs CAP_NET_BIND_SERVICE",
            )
        };
        let shutdown = Shutdown::on_signals().map_err(Failure::check)?;
        let socket = cryptorun_platform::listener::listen(address).map_err(cannot_listen)?;
        telemetry::start(LogFormat::Text, "info").map_err(Failure::check)?;
        let origin = site.origin().unwrap_or_default();
        println!("{origin}/enroll");
        eprintln!(
            "Serving {origin} on {}. Users create a passkey at the address above.",
            socket.local_addr().unwrap_or(address)
        );
        cryptorun_platform::systemd::ready();
        tokio::select! {
            () = listener::serve(socket, certificate, routes::router(Arc::clone(&site))) => {}
            () = site.poll() => {}
            () = tls.watch(shutdown.token()) => {}
            () = shutdown.draining() => {}
        }
        Ok(())
    }
}

fn cannot_serve(cause: impl std::fmt::Display, hint: &str) -> Failure {
    Failure::usage_hint(format_args!("cannot serve the approval page: {cause}"), hint)
}
