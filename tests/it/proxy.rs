//! Tests that a worker reaches a venue through `HTTPS_PROXY`, with a private CA, over TLS 1.2.

use crate::program::{cryptorun, run, write_file};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// A reserved name that does not resolve, so it can be reached only through the proxy.
const HOST: &str = "venue.test";

/// Returns a TLS 1.2 server for [`HOST`], and its CA as PEM.
fn server() -> (Arc<ServerConfig>, String) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "private CA");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let leaf = CertificateParams::new([HOST.to_owned()]).unwrap().signed_by(&key, &ca).unwrap();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = ServerConfig::builder_with_provider(provider);
    let config = versions.with_protocol_versions(&[&rustls::version::TLS12]).unwrap();
    let config = config.with_no_client_auth().with_single_cert(vec![leaf.der().clone()], key);
    (Arc::new(config.unwrap()), ca.pem())
}

fn read_head(stream: &mut impl Read) -> std::io::Result<String> {
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

/// Acts as both the proxy and the venue behind it, and sends both request heads to `seen`.
fn serve(
    mut socket: TcpStream,
    tls: Arc<ServerConfig>,
    seen: &mpsc::Sender<String>,
) -> std::io::Result<()> {
    let connect = read_head(&mut socket)?;
    socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    let mut stream = StreamOwned::new(ServerConnection::new(tls).unwrap(), socket);
    let request = read_head(&mut stream)?;
    let _ = seen.send(format!("{connect}{request}").to_lowercase());
    let mut headers = request.lines().filter_map(|line| line.split_once(": "));
    if let Some((_, key)) = headers.find(|(name, _)| name.eq_ignore_ascii_case("sec-websocket-key"))
    {
        let accept = derive_accept_key(key.as_bytes());
        let upgrade = "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket";
        write!(stream, "{upgrade}\r\nSec-WebSocket-Accept: {accept}\r\n\r\n")?;
        // Do not send the list of trading pairs on the WebSocket, so that the worker requests the list over REST.
        std::io::copy(&mut stream, &mut std::io::sink())?;
    }
    Ok(())
}

#[test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux, which has more than one loopback address"
)]
fn stream_and_rest_use_the_proxy_a_private_ca_and_tls_1_2() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    let id = "spiffe://trial.cryptorun/cryptorun/trial/worker/us-east-1/w1";
    run(&["pki", "init", &at("ca"), "--cluster", "trial"]);
    assert_eq!(run(&["pki", "issue", &at("ca"), id, &at("w1")]).code, 0);
    let ((tls, ca), proxy) = (server(), TcpListener::bind("127.0.0.1:0").unwrap());
    let no_node = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = format!(
        "region: us-east-1\ndata: data\ntls: {{ cert: w1/cert.pem, key: w1/key.pem, ca: w1/ca.pem }}\n\
         listen: {{ api: '127.0.0.1:0', data: '127.0.0.2:0', health: '127.0.0.3:0' }}\n\
         control: ['{}']\nvenues: {{ kraken: {{ ws: 'wss://{HOST}/v2', rest: 'https://{HOST}' }} }}\n\
         scopes: {{ warm/global: {{ symbols: [BTC/USD] }} }}\n",
        no_node.local_addr().unwrap()
    );
    let mut command =
        cryptorun(&["worker", "--config", &write_file(folder.path(), "worker.yaml", &config)]);
    for name in ["NO_PROXY", "no_proxy", "https_proxy", "ALL_PROXY", "all_proxy", "SSL_CERT_DIR"] {
        command.env_remove(name);
    }
    command.env("HTTPS_PROXY", format!("http://ana:secret@{}", proxy.local_addr().unwrap()));
    command.env("SSL_CERT_FILE", write_file(folder.path(), "private-ca.pem", &ca));
    let (sender, seen) = mpsc::channel();
    std::thread::spawn(move || {
        for socket in proxy.incoming().flatten() {
            let (tls, sender) = (tls.clone(), sender.clone());
            std::thread::spawn(move || serve(socket, tls, &sender));
        }
    });
    let log = std::fs::File::create(at("log")).unwrap();
    let mut worker = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
    let requests = [(); 2].map(|()| seen.recv_timeout(Duration::from_secs(60)).unwrap_or_default());
    worker.kill().unwrap();
    worker.wait().unwrap();
    let log = std::fs::read_to_string(at("log")).unwrap();
    for (request, path) in requests.iter().zip(["get /v2 ", "get /0/public/assetpairs"]) {
        let wanted =
            ["connect venue.test:443", "proxy-authorization: basic", path, "user-agent: cryptorun"];
        assert!(wanted.iter().all(|part| request.contains(part)), "{request}\n{log}");
    }
    assert!(!log.contains("secret"), "{log}");
}
