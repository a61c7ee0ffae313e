//! Tests of the control API with a real process.

use super::{ControlServer, send_request};
use crate::protocol::{Direction, LabRequest, LabResponse, LinkCommand, ProcessState};
use crate::supervisor::{ChildSettings, Supervisor, SupervisorSettings};
use crate::wan::{PathSettings, RELAY_BUFFER_BYTES, Wan, WanSettings};
use cryptorun_platform::clock::SystemClock;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn control_api_acts_on_processes_and_links() {
    let logs = tempfile::tempdir().unwrap();
    let (logs, clock) = (logs.path().to_owned(), Arc::new(SystemClock));
    let supervisor =
        Supervisor::new(SupervisorSettings { logs, log_bytes_max: 1 << 20, clock }).unwrap();
    let child = ChildSettings::new("w1", "worker", "/bin/sleep", vec!["1000".into()]);
    supervisor.start(ChildSettings { region: Some("us-east-1".into()), ..child }).await.unwrap();
    let rtt = Duration::from_millis(70);
    let wan = Wan::bind(WanSettings {
        paths: PathSettings::both_directions("us-east-1", "us-west-2", rtt, None).into(),
        routes: Vec::new(),
        control: None,
        buffer_bytes: RELAY_BUFFER_BYTES,
        clock: Arc::new(SystemClock),
    });
    let control = ControlServer {
        supervisor: supervisor.clone(),
        links: wan.await.unwrap().links(),
        venues: [("kraken".to_owned(), SocketAddr::from(([127, 0, 0, 1], 1)))].into(),
    };
    let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = listener.local_addr().unwrap();
    let stop = CancellationToken::new();
    let serving = tokio::spawn(control.serve(listener, stop.clone()));

    let freeze = LabRequest::Freeze { target: "w1".into() };
    let LabResponse::Processes { processes } = send_request(address, &freeze).await.unwrap() else {
        panic!()
    };
    assert_eq!(processes[0].state, ProcessState::Frozen);
    let (a, b) = ("us-east-1".to_owned(), None);
    let cut = LabRequest::Link(LinkCommand::Cut { a, b, direction: Direction::AToB });
    let LabResponse::Links(links) = send_request(address, &cut).await.unwrap() else { panic!() };
    assert_eq!(links.changed, ["us-east-1>us-west-2"]);
    let LabResponse::Status(status) = send_request(address, &LabRequest::Status).await.unwrap()
    else {
        panic!()
    };
    assert!(status.links[0].cut && !status.links[1].cut);
    assert_eq!(status.venues["kraken"], None, "a venue that is down is shown as such");
    let thaw = LabRequest::Thaw { target: "w9".into() };
    let refused = send_request(address, &thaw).await.unwrap_err().to_string();
    assert_eq!(refused, "no process or region 'w9'; known: us-east-1, w1");

    stop.cancel();
    serving.await.unwrap().unwrap();
    supervisor.shutdown().await;
}
