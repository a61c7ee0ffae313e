//! Tests of the drivers against real loopback sockets and real programs.

use super::*;
use crate::tests::world::driver;
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::ManualClock;
use std::io::Write as _;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;

/// 2025-01-01T00:01:00Z
const NOW: WallTime = WallTime(1_735_689_660_000);

fn drivers() -> Drivers {
    let clock = Arc::new(ManualClock::new(NOW));
    Drivers::new(clock, vec!["/bin".into()]).unwrap()
}

pub(crate) fn notice(event: &str) -> NoticeSent {
    NoticeSent {
        id: format!("P-3/{event}/61200"),
        cluster: "prod".to_owned(),
        cluster_id: ClusterId(7),
        event: event.to_owned(),
        subject: "P-3".to_owned(),
        scope: Some("warm/global".to_owned()),
        at: WallTime(1_735_689_600_000),
        urgent: true,
        text: "P-3 failover warm/global us-east-1 → us-west-2 waits for 1 more user".to_owned(),
        loss: Some("0".to_owned()),
        command: Some("cryptorun replication approve P-3".to_owned()),
        link: None,
        until: Some(WallTime(1_735_691_400_000)),
        alert: "P-3".to_owned(),
        pager_key: "P-3".to_owned(),
        resolves: false,
        severity: Severity::Page,
        leads: None,
        audit: None,
    }
}

fn webhook(url: String) -> Driver {
    driver(Way::Webhook { url })
}

/// Sends a "please approve" notice through a driver that is expected to fail, and returns the error's text.
async fn delivery_error(driver: &Driver) -> String {
    drivers().send(driver, &notice("asked")).await.unwrap_err().to_string()
}

/// Starts a server that responds to one request with this status and body. Its task returns the request.
async fn serve_one_request(status: &str, body: &str) -> (SocketAddr, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let answer = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let task = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut seen = Vec::new();
        let mut buffer = [0; 4096];
        loop {
            let n = stream.read(&mut buffer).await.unwrap();
            seen.extend_from_slice(&buffer[..n]);
            // The body is one JSON value, so its closing bracket ends the request.
            if n == 0 || seen.ends_with(b"}") || seen.ends_with(b"]") {
                break;
            }
        }
        stream.write_all(answer.as_bytes()).await.unwrap();
        String::from_utf8(seen).unwrap()
    });
    (at, task)
}

#[tokio::test]
async fn a_webhook_is_sent_the_notice_under_its_id_and_token() {
    let (at, server) = serve_one_request("204 No Content", "").await;
    let mut token = tempfile::NamedTempFile::new().unwrap();
    writeln!(token, "s3cret").unwrap();
    let bearer_file = Some(token.path().display().to_string());
    let driver = Driver { bearer_file, ..webhook(format!("http://{at}/hook?team=data")) };
    drivers().send(&driver, &notice("asked")).await.unwrap();
    let seen = server.await.unwrap();
    let (head, body) = seen.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("POST /hook?team=data HTTP/1.1\r\n"), "{head}");
    assert!(head.contains("authorization: Bearer s3cret"), "{head}");
    let key = format!("idempotency-key: {}/P-3/asked/61200", ClusterId(7));
    assert!(head.contains(&key), "{head}");
    assert_eq!(serde_json::from_str::<NoticeSent>(body).unwrap(), notice("asked"));
}

#[tokio::test]
async fn heartbeat_is_posted_without_any_alert() {
    let (address, request) = serve_one_request("200 OK", "").await;
    let way = Way::Heartbeat { url: format!("http://{address}/ping/abc") };
    drivers().remind(&Driver { way, ..webhook(String::new()) }, &[], &[]).await.unwrap();
    assert!(request.await.unwrap().starts_with("POST /ping/abc "));
}

#[tokio::test]
async fn url_can_come_from_a_file_and_is_redacted() {
    let (at, server) = serve_one_request("200 OK", "ok").await;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "http://{at}/T0/B0/xyzzy").unwrap();
    let way = Way::Webhook { url: format!("file://{}", file.path().display()) };
    assert!(!redacted_destination(&way).contains("xyzzy"));
    drivers().send(&driver(way), &notice("asked")).await.unwrap();
    assert!(server.await.unwrap().starts_with("POST /T0/B0/xyzzy "));
    let open = Way::Webhook { url: "https://hooks.example/T0/B0/xyzzy".to_owned() };
    assert_eq!(redacted_destination(&open), "hooks.example");
}

#[tokio::test]
async fn delivery_error_gives_the_cause_without_the_url_path() {
    let (at, server) = serve_one_request("503 Service Unavailable", "try\n later ").await;
    let error = delivery_error(&webhook(format!("http://{at}/xyzzy"))).await;
    assert_eq!(error, format!("{at} answered 503 Service Unavailable: try later"));
    server.await.unwrap();
    // Bind without listening. A dropped listener could briefly survive in a process that another test forks.
    let unlistening = TcpSocket::new_v4().unwrap();
    unlistening.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let at = unlistening.local_addr().unwrap();
    let error = delivery_error(&webhook(format!("http://{at}/xyzzy"))).await;
    assert!(error.starts_with(&format!("cannot reach {at}: ")), "{error}");
    let error = delivery_error(&webhook("file:///no/such/file".to_owned())).await;
    assert!(error.starts_with("cannot read /no/such/file: "), "{error}");
}

#[tokio::test]
async fn private_key_file_is_not_sent_as_a_token() {
    let (at, server) = serve_one_request("200 OK", "ok").await;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "-----BEGIN PRIVATE KEY-----\nMC4CAQ\n-----END PRIVATE KEY-----").unwrap();
    let bearer_file = Some(file.path().display().to_string());
    let error = delivery_error(&Driver { bearer_file, ..webhook(format!("http://{at}/")) }).await;
    assert!(error.ends_with(" must hold one line") && !server.is_finished(), "{error}");
}

#[tokio::test]
async fn webhook_status_409_is_a_refusal() {
    let (at, server) = serve_one_request("409 Conflict", "a sale is on").await;
    let way = Way::Webhook { url: format!("http://{at}/") };
    let error = drivers().send(&driver(way), &notice("moving")).await.unwrap_err();
    assert_eq!(error, DeliveryError::Refused(format!("{at} answered 409 Conflict: a sale is on")));
    server.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn unresponsive_webhook_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let error = delivery_error(&webhook(url)).await;
    assert_eq!(error, "no answer within 7 s");
}

#[tokio::test]
async fn alert_fires_from_the_request_until_the_promotion_ends() {
    let (at, server) = serve_one_request("200 OK", "").await;
    let way = Way::Alertmanager { url: format!("http://{at}") };
    drivers().send(&driver(way.clone()), &notice("asked")).await.unwrap();
    let seen = server.await.unwrap();
    let (head, body) = seen.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("POST /api/v2/alerts HTTP/1.1\r\n"), "{head}");
    let asked: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(asked[0]["labels"]["alertname"], "CryptorunWaitsForPeople");
    assert_eq!(asked[0]["endsAt"], "2025-01-01T00:06:00Z", "the alert expires unless it is resent");
    assert_eq!(asked[0]["annotations"]["command"], "cryptorun replication approve P-3");
    // This succeeds although the server has stopped, because an "approved" notice causes no HTTP request. The next
    // periodic resend carries the alert's new text.
    drivers().send(&driver(way), &notice("approved")).await.unwrap();
    let over = |urgent| {
        let ended = NoticeSent { urgent, until: None, ..notice("ended") };
        serde_json::to_value(alertmanager::alerts_for_notice(&ended, NOW)).unwrap()
    };
    let done = over(false);
    assert_eq!(done[0]["labels"], asked[0]["labels"], "the same alert is resolved");
    assert_eq!(done[0]["endsAt"], "2024-12-31T23:56:00Z", "in the past even for a lagging clock");
    assert_eq!(done[0]["startsAt"], done[0]["endsAt"]);
    assert_eq!(done.as_array().unwrap().len(), 1);
    assert_eq!(over(true)[1]["labels"]["alertname"], "CryptorunWentWrong");
}

#[test]
fn json_and_alerts_have_a_link_only_if_the_notice_has_one() {
    for link in [None, Some("https://approve.example.org/approve/0f".to_owned())] {
        let sent = NoticeSent { link: link.clone(), ..notice("asked") };
        let alerts = serde_json::to_value(alertmanager::alerts_for_notice(&sent, NOW)).unwrap();
        let link = link.map(serde_json::Value::from);
        assert_eq!(alerts[0]["annotations"].get("link"), link.as_ref());
        assert_eq!(serde_json::to_value(&sent).unwrap().get("link"), link.as_ref());
    }
}

#[test]
fn roster_alerts_page_only_if_they_are_urgent() {
    for (event, urgent, name, severity) in [
        ("recovery", true, "CryptorunRecoveryWaits", "page"),
        ("roster_changed", true, "CryptorunRosterChanged", "page"),
        ("roster_changed", false, "CryptorunRosterChanged", "info"),
    ] {
        let sent = NoticeSent { urgent, ..notice(event) };
        let alerts = serde_json::to_value(alertmanager::alerts_for_notice(&sent, NOW)).unwrap();
        assert_eq!(alerts[0]["labels"]["alertname"], name);
        assert_eq!(alerts[0]["labels"]["severity"], severity);
    }
}

#[test]
fn repeated_alerts_are_deduplicated_and_firing_overrides_resolved() {
    let about =
        |subject: &str, event: &str| NoticeSent { subject: subject.into(), ..notice(event) };
    let active = [
        about("P-3", "asked"),
        about("P-3", "expiring"),
        about("R-3", "asked"),
        about("P-2", "alone"),
        about("us-east-1", "isolated"),
    ];
    let ended = [about("us-east-1", "isolated"), about("eu-west-1", "isolated")];
    let alerts =
        serde_json::to_value(alertmanager::alerts_to_repeat(&active, &ended, NOW)).unwrap();
    let describe = |alert: &serde_json::Value| {
        let label = |name: &str| alert["labels"][name].as_str().unwrap().to_owned();
        let is_firing = alert["endsAt"].as_str().unwrap() > "2025-01-01T00:01:00Z";
        format!("{} {} {is_firing}", label("alertname"), label("subject"))
    };
    let sent: Vec<String> = alerts.as_array().unwrap().iter().map(describe).collect();
    assert_eq!(
        sent,
        [
            "CryptorunMovedAlone P-2 true",
            "CryptorunRegionCutOff eu-west-1 false",
            "CryptorunRegionCutOff us-east-1 true",
            "CryptorunRuleWaitsForPeople R-3 true",
            "CryptorunWaitsForPeople P-3 true",
        ]
    );
}

#[tokio::test]
async fn program_reads_notice_from_stdin_and_exit_code_decides() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("told");
    let run = |script: String| {
        let argv = vec!["/bin/sh".to_owned(), "-c".to_owned(), script];
        async move { drivers().send(&driver(Way::Command { argv }), &notice("asked")).await }
    };
    run(format!("cat > {}", file.display())).await.unwrap();
    let sent: NoticeSent = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    assert_eq!(sent, notice("asked"));
    let failed = DeliveryError::Failed("/bin/sh ended with exit status: 1: no modem".into());
    assert_eq!(run("echo no modem >&2; exit 1".to_owned()).await, Err(failed));
    let refused = DeliveryError::Refused("/bin/sh ended with exit status: 3: not tonight".into());
    assert_eq!(run("echo not tonight >&2; exit 3".to_owned()).await, Err(refused));
    for (program, says) in [
        ("/bin/no-such-program", "/bin/no-such-program: "),
        ("/opt/page", "this node may not run /opt/page: add it or its folder to `programs`"),
        ("/bin/../opt/page", "this node may not run /bin/../opt/page"),
    ] {
        let error = delivery_error(&driver(Way::Command { argv: vec![program.to_owned()] })).await;
        assert!(error.starts_with(says), "{error}");
    }
}

#[tokio::test]
async fn traffic_driver_gets_the_new_holder_in_its_environment() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("led");
    let say =
        "echo $CRYPTORUN_EVENT $CRYPTORUN_SCOPE $CRYPTORUN_FROM $CRYPTORUN_REGION $CRYPTORUN_TOKEN";
    let argv = ["/bin/sh", "-c", &format!("{say} > {}", file.display())].map(str::to_owned).into();
    let (region, from) = ("us-west-2".into(), Some("us-east-1".into()));
    let leads = Some(Lead { region, from, token: "0.7".parse().unwrap() });
    let led = NoticeSent { leads, ..notice("leads") };
    drivers().send(&driver(Way::Command { argv }), &led).await.unwrap();
    let printed = std::fs::read_to_string(&file).unwrap();
    assert_eq!(printed, "leads warm/global us-east-1 us-west-2 0.7\n");
}
