//! The approval page's own TLS certificate, which browsers verify. It is unrelated to the cluster's CA.

use super::cannot_serve;
use cryptorun_platform::pem::PemBlocks;
use cryptorun_platform::tls::error_chain;
use cryptorun_view::failure::Failure;
use rustls::ServerConfig;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// A certificate and its key, read again from their files so that a renewal needs no restart.
pub struct ReloadingCertificate {
    cert: PathBuf,
    key: PathBuf,
    acceptor: TlsAcceptor,
    read_at: Instant,
}

impl ReloadingCertificate {
    pub fn load(cert: PathBuf, key: PathBuf) -> Result<Self, Failure> {
        let acceptor = read(&cert, &key).map_err(|cause| {
            cannot_serve(cause, "give the chain as --tls-cert and its unencrypted key as --tls-key")
        })?;
        Ok(Self { cert, key, acceptor, read_at: Instant::now() })
    }

    /// Returns an acceptor with the latest usable files. Half-written files leave the previous certificate in use.
    pub fn acceptor(&mut self) -> TlsAcceptor {
        if self.read_at.elapsed() >= RELOAD_INTERVAL {
            self.read_at = Instant::now();
            match read(&self.cert, &self.key) {
                Ok(acceptor) => self.acceptor = acceptor,
                Err(cause) => tracing::warn!(cause, "cannot reload the page's certificate"),
            }
        }
        self.acceptor.clone()
    }
}

fn read(cert: &Path, key: &Path) -> Result<TlsAcceptor, String> {
    let blocks = |path| PemBlocks::read(path).map_err(|error| error_chain(&error));
    let chain = Some(blocks(cert)?.certificates).filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| format!("{} holds no certificate", cert.display()))?;
    let private = blocks(key)?.keys.into_iter().next();
    let private =
        private.ok_or_else(|| format!("{} holds no unencrypted private key", key.display()))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|it| it.with_no_client_auth().with_single_cert(chain, private))
        .map_err(|error| format!("{} does not fit {}: {error}", key.display(), cert.display()))?;
    Ok(Arc::new(config).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::{ClientConfig, RootCertStore};
    use tokio_rustls::TlsConnector;

    /// Writes a new certificate and its key, and returns a client that trusts only that certificate.
    fn issue(cert: &Path, key: &Path) -> TlsConnector {
        let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(cert, issued.cert.pem()).unwrap();
        std::fs::write(key, issued.signing_key.serialize_pem()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(issued.cert.der().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        Arc::new(config.unwrap().with_root_certificates(roots).with_no_client_auth()).into()
    }

    async fn connects(client: &TlsConnector, certificate: &mut ReloadingCertificate) -> bool {
        let (near, far) = tokio::io::duplex(1 << 16);
        let name = "localhost".try_into().unwrap();
        tokio::join!(client.connect(name, near), certificate.acceptor().accept(far)).0.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn renewed_certificate_is_used_once_its_key_fits() {
        let folder = tempfile::tempdir().unwrap();
        let [cert, key, new_key] = ["cert", "key", "new"].map(|name| folder.path().join(name));
        let old = issue(&cert, &key);
        let mut certificate = ReloadingCertificate::load(cert.clone(), key.clone()).unwrap();

        let new = issue(&cert, &new_key);
        tokio::time::sleep(RELOAD_INTERVAL).await;
        assert!(connects(&old, &mut certificate).await);
        let refusal = ReloadingCertificate::load(cert, key.clone()).err().unwrap();
        assert!(refusal.text().contains("does not fit"), "{}", refusal.text());

        std::fs::rename(new_key, key).unwrap();
        tokio::time::sleep(RELOAD_INTERVAL).await;
        assert!(connects(&new, &mut certificate).await);
        assert!(!connects(&old, &mut certificate).await);
    }
}
