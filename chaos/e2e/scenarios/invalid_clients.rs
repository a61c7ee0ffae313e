//! Invalid TLS clients that the servers must reject: one without a certificate, and one that offers only TLS 1.2.

use cryptorun_lab::probe::{OrFail, Result, ensure, fail};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Accepts every server certificate, because only the server's verification is under test.
#[derive(Debug)]
struct AcceptAnyServer;

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ring::default_provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Connects without a client certificate and sends a request. Returns the number of bytes received, or the failure.
pub async fn connect_without_certificate(to: SocketAddr, protocol: &[u8]) -> Result<usize> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServer))
        .with_no_client_auth();

    config.alpn_protocols = vec![protocol.to_vec()];
    let exchange = async {
        let stream = TcpStream::connect(to).await?;
        let name = ServerName::IpAddress(to.ip().into());
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        let request = b"GET /v1/status HTTP/1.1\r\nhost: x\r\n\r\n";
        stream.write_all(request).await?;
        let received = stream.read(&mut [0; 256]).await?;
        ensure(received > 0, "closed").map(|()| received)
    };
    timeout(EXCHANGE_TIMEOUT, exchange).await.ok().or_fail("no response")?
}

/// Sends a hand-built TLS 1.2 `ClientHello`. Returns the level and code of the server's alert.
pub async fn connect_with_tls12(to: SocketAddr) -> Result<(u8, u8)> {
    let exchange = async {
        let mut stream = TcpStream::connect(to).await?;
        stream.write_all(&client_hello_12()).await?;
        let mut record = [0; 7];
        stream.read_exact(&mut record).await?;
        match record {
            [21, _, _, _, _, level, alert] => Ok((level, alert)),
            other => fail(format!("expected an alert record, got: {other:?}")),
        }
    };
    timeout(EXCHANGE_TIMEOUT, exchange).await.ok().or_fail("no response")?
}

/// Builds a TLS 1.2 `ClientHello` (RFC 5246 §7.4.1.2). It omits `supported_versions`, which would offer TLS 1.3.
fn client_hello_12() -> Vec<u8> {
    let extensions: &[(u16, &[u8])] = &[
        (10, &[0, 2, 0, 29]),      // supported_groups: x25519
        (11, &[1, 0]),             // ec_point_formats: uncompressed
        (13, &[0, 4, 4, 3, 8, 4]), // signatures: ecdsa p256 sha256, rsa pss sha256
        (23, &[]),                 // extended_master_secret
        (0xff01, &[0]),            // renegotiation_info: none
    ];
    let mut listed = Vec::new();
    for (kind, body) in extensions {
        listed.extend(kind.to_be_bytes());
        listed.extend((body.len() as u16).to_be_bytes());
        listed.extend_from_slice(body);
    }
    let mut hello = vec![3, 3];
    hello.extend([7; 32]); // Client random; its value is irrelevant.
    hello.push(0); // Empty session id.
    hello.extend([0, 4, 0xc0, 0x2b, 0xc0, 0x2f]); // ECDHE with AES-128-GCM, ECDSA and RSA.
    hello.extend([1, 0]); // No compression.
    hello.extend((listed.len() as u16).to_be_bytes());
    hello.extend(listed);
    let mut handshake = vec![1, 0];
    handshake.extend((hello.len() as u16).to_be_bytes());
    handshake.extend(hello);
    let mut record = vec![22, 3, 1];
    record.extend((handshake.len() as u16).to_be_bytes());
    record.extend(handshake);
    record
}
