//! Tests that bad input gets an error that names the cause, and the exit code from `docs/cli.md`.

use crate::program::{assert_fails, closed_port, cryptorun, run};

#[test]
fn an_unknown_verb_is_a_usage_error() {
    assert_fails("replication failoverr", 2, "failoverr");
}

#[test]
fn malformed_window_is_a_usage_error_that_quotes_it() {
    let line = "replication simulate --from eu-central --to us-east --tier warm --window yesterday";
    assert_fails(line, 2, "yesterday");
}

#[test]
fn missing_endpoints_error_names_the_environment_variable() {
    assert_fails("replication status --tier warm --region us-east-1", 2, "CRYPTORUN_ENDPOINTS");
}

#[test]
fn unreachable_error_lists_every_endpoint() {
    let (pki, (_socket, port)) = (crate::pki::PkiFolder::with_user(), closed_port());
    let endpoints = [format!("127.0.0.1:{port}"), format!("localhost:{port}")];
    let output = cryptorun(&["replication", "status"])
        .env("CRYPTORUN_ENDPOINTS", endpoints.join(","))
        .env("CRYPTORUN_CA", pki.path_of("ana/ca.pem"))
        .env("CRYPTORUN_CERT", pki.path_of("ana/cert.pem"))
        .env("CRYPTORUN_KEY", pki.path_of("ana/key.pem"))
        .output()
        .unwrap();
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(4), "{err}");
    assert!(endpoints.iter().all(|endpoint| err.contains(endpoint)), "{err}");
}

#[test]
fn missing_settings_file_is_named_in_the_error() {
    for role in ["node", "worker"] {
        assert_fails(&format!("{role} --config no/such/file.yaml"), 2, "no/such/file.yaml");
    }
}

#[test]
#[cfg(feature = "lab")]
fn demo_refuses_to_empty_a_folder_it_did_not_create() {
    let folder = tempfile::tempdir().unwrap();
    let mine = crate::program::write_file(folder.path(), "mine.txt", "precious");
    let (port, _reservation) = cryptorun_lab::ports::reserve_free_block(64).unwrap();
    let data = folder.path().display().to_string();
    let output = run(&["demo", "--fast", "--data", &data, "--base-port", &port.to_string()]);
    assert_eq!(output.code, 2, "{}", output.stderr);
    assert!(output.stderr.contains("not empty"), "{}", output.stderr);
    assert_eq!(std::fs::read_to_string(mine).unwrap(), "precious");
}

#[test]
fn excessive_rtt_is_rejected_with_the_calculation() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("demo").display().to_string();
    let output = run(&["demo", "--fast", "--rtt", "70/130/140", "--data", &data]);
    assert_eq!(output.code, 2, "{}", output.stderr);
    assert!(
        output.stderr.contains("heartbeat 50 ms < (rtt 140 ms + fsync 5 ms) / 0.75"),
        "{}",
        output.stderr
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, to name the owner of a port")]
fn busy_port_error_names_the_port_and_process() {
    let folder = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().min(65_000);
    let data = folder.path().join("demo").display().to_string();
    let output = run(&["demo", "--fast", "--data", &data, "--base-port", &port.to_string()]);
    assert_eq!(output.code, 8, "{}", output.stderr);
    assert!(output.stderr.contains(&format!("port {port} is taken by pid")), "{}", output.stderr);
}
