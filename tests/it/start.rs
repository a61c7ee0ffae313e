//! Tests of the refusals of `cryptorun start`. The scenario `start` tests a running one.
//!
//! Every command here is simulated or names a loopback port as the venue.

use crate::program::{ProgramOutput, closed_port, cryptorun, write_file};
use std::net::TcpListener;
use std::path::Path;

fn start(data: &Path, options: &str) -> ProgramOutput {
    let mut command = cryptorun(&["start", "--data"]);
    command.arg(data).args(options.split_whitespace()).output().unwrap().into()
}

fn venue_at(port: u16) -> String {
    format!("--venue-ws ws://127.0.0.1:{port} --venue-rest http://127.0.0.1:{port}")
}

#[track_caller]
fn assert_refused(output: &ProgramOutput, code: i32, cause: &str) {
    assert!(
        output.code == code && output.stderr.contains(cause),
        "{}: {}",
        output.code,
        output.stderr
    );
}

/// Returns a data folder with a stored deployment.
fn folder_with(cluster: &str, hosts: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    write_file(folder.path(), "start.lock", "");
    let keys = "users: {ana: admin}\napprovals: 1\nsymbols: [BTC/USD]";
    write_file(
        folder.path(),
        "deploy.yaml",
        &format!("cluster: {cluster}\nhosts: {hosts}\n{keys}"),
    );
    folder
}

const LOCAL: &str = "{home: {address: 127.0.0.1}}";

#[test]
fn closed_or_silent_venue_names_the_simulated_market_and_stores_nothing() {
    let ((_closed, closed), silent) = (closed_port(), TcpListener::bind("127.0.0.1:0").unwrap());
    for port in [closed, silent.local_addr().unwrap().port()] {
        let folder = tempfile::tempdir().unwrap();
        let output = start(folder.path(), &venue_at(port));
        assert_refused(&output, 8, &format!("cannot reach kraken at http://127.0.0.1:{port}"));
        assert_refused(&output, 8, "cryptorun start --simulated");
        assert!(!folder.path().join("deploy.yaml").exists());
    }
}

#[test]
fn folder_of_other_files_is_left_alone() {
    let ((_closed, port), folder) = (closed_port(), tempfile::tempdir().unwrap());
    write_file(folder.path(), "deploy.yaml", "cluster: prod");
    assert_refused(&start(folder.path(), &venue_at(port)), 2, "is not empty");
    assert_eq!(folder.path().read_dir().unwrap().count(), 1);
}

#[test]
fn real_and_simulated_data_are_not_mixed() {
    let (_closed, port) = closed_port();
    let (real, simulated) = (folder_with("main", LOCAL), folder_with("simulated", LOCAL));
    assert_refused(&start(simulated.path(), &venue_at(port)), 2, "holds simulated data");
    let cause = if cfg!(feature = "lab") { "holds real data" } else { "needs the feature `lab`" };
    assert_refused(&start(real.path(), "--simulated"), 2, cause);
}

#[test]
fn deployment_that_has_grown_or_moved_is_not_started() {
    let (_closed, port) = closed_port();
    let folder = folder_with("main", "{home: 127.0.0.1, west: 127.0.0.2}");
    assert_refused(&start(folder.path(), &venue_at(port)), 2, "names other hosts");
    std::fs::remove_file(folder.path().join("deploy.yaml")).unwrap();
    std::fs::create_dir(folder.path().join("node")).unwrap();
    assert_refused(&start(folder.path(), &venue_at(port)), 2, "has data but no deploy.yaml");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, to name the owner of a port")]
fn invalid_options_and_a_used_port_change_nothing() {
    let ((_closed, port), used) = (closed_port(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (folder, used) = (folder_with("main", LOCAL), used.local_addr().unwrap().port());
    let stored = || std::fs::read(folder.path().join("deploy.yaml")).unwrap();
    let before = stored();
    for (options, code, cause) in [
        ("--venue krakken", 2, "krakken"),
        ("--symbols BTC", 2, "BTC"),
        ("--top 5", 2, "apply to patterns"),
        ("--top 0", 2, "--top"),
        ("--lookback 30", 2, "--lookback"),
        (
            &format!("--port {used}"),
            8,
            &format!("port {used} is used by pid {}", std::process::id()),
        ),
    ] {
        assert_refused(
            &start(folder.path(), &format!("{options} {}", venue_at(port))),
            code,
            cause,
        );
        assert_eq!(stored(), before, "{options}");
    }
}
