//! Tests of the supervisor with real processes, mostly small shell loops.

use super::*;
use crate::clock::SystemClock;
use rustix::process::{Pid, test_kill_process};

const TIMEOUT: Duration = Duration::from_secs(20);

struct Fixture {
    supervisor: Supervisor,
    _logs: tempfile::TempDir,
}

fn new_fixture() -> Fixture {
    let logs = tempfile::tempdir().unwrap();
    let supervisor = Supervisor::new(SupervisorSettings {
        logs: logs.path().join("logs"),
        log_bytes_max: 1 << 20,
        clock: Arc::new(SystemClock),
    });
    Fixture { supervisor: supervisor.unwrap(), _logs: logs }
}

fn shell_child_settings(name: &str, script: &str) -> ChildSettings {
    let child = ChildSettings::new(name, "worker", "/bin/sh", vec!["-c".into(), script.into()]);
    ChildSettings { region: Some("us-east-1".into()), stop_order: 1, grace: TIMEOUT, ..child }
}

const ENDLESS_SCRIPT: &str = "echo up; while :; do sleep 1; done";

impl Fixture {
    fn status_of(&self, name: &str) -> ProcessStatus {
        self.supervisor.status().into_iter().find(|process| process.name == name).unwrap()
    }

    async fn wait_until(
        &self,
        name: &str,
        condition: impl Fn(&ProcessStatus) -> bool,
    ) -> ProcessStatus {
        let reached =
            tokio::time::timeout(TIMEOUT, self.supervisor.wait_until(name, condition)).await;
        reached.unwrap_or_else(|_| panic!("still {:?}", self.status_of(name))).unwrap()
    }
}

fn is_running(pid: i32) -> bool {
    test_kill_process(Pid::from_raw(pid).unwrap()).is_ok()
}

/// Waits until a process that is not this test's child has exited, which includes being an unreaped zombie.
async fn wait_for_exit(pid: i32) {
    let dead = async {
        // Only Linux has this file. In a container, it may be that no process reaps an orphan.
        let stat = || std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        while is_running(pid) && !stat().contains(") Z") {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, dead).await.unwrap();
}

#[tokio::test]
async fn a_killed_child_is_started_again_unless_it_is_kept_down() {
    let world = new_fixture();
    world.supervisor.start(shell_child_settings("w1", ENDLESS_SCRIPT)).await.unwrap();
    let first = world.wait_until("w1", |process| process.state == ProcessState::Running).await;
    world.supervisor.kill("w1", KillSignal::Kill, false).unwrap();
    let second = world.wait_until("w1", |process| process.starts == 2).await;
    assert_ne!(first.pid, second.pid);
    assert_eq!(second.last_end.as_deref(), Some("signal 9"));

    world.supervisor.kill("us-east-1", KillSignal::Kill, true).unwrap();
    world.wait_until("w1", |process| process.state == ProcessState::Down).await;
    assert!(world.supervisor.kill("w1", KillSignal::Kill, false).is_err());
    world.supervisor.start_again("w1").unwrap();
    let third = world.wait_until("w1", |process| process.state == ProcessState::Running).await;
    assert_eq!(third.starts, 3);
    let log = std::fs::read_to_string(&third.log).unwrap();
    assert_eq!(log.matches("--- supervisor: started, pid").count(), 3, "{log}");

    world.supervisor.shutdown().await;
    assert!(!is_running(third.pid.unwrap()));
    let late = world.supervisor.start(shell_child_settings("w2", ENDLESS_SCRIPT)).await;
    assert!(matches!(late, Err(SupervisorError::ShuttingDown)));
}

#[tokio::test]
async fn shutdown_stops_frozen_and_unresponsive_children_and_their_descendants() {
    let world = new_fixture();
    let stubborn = "trap '' TERM; sleep 1000 & echo child $!; while :; do sleep 1; done";
    let grace = Duration::from_millis(100); // Use a short grace period, because this child ignores SIGTERM.
    world
        .supervisor
        .start(ChildSettings { grace, ..shell_child_settings("stubborn", stubborn) })
        .await
        .unwrap();
    world.supervisor.start(shell_child_settings("frozen", ENDLESS_SCRIPT)).await.unwrap();
    let log = world.status_of("stubborn").log;
    let grandchild = async {
        loop {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            let mut words = text.lines().filter_map(|line| line.strip_prefix("child "));
            if let Some(pid) = words.next() {
                return pid.parse::<i32>().unwrap();
            }
            tokio::task::yield_now().await;
        }
    };
    let grandchild = tokio::time::timeout(TIMEOUT, grandchild).await.unwrap();
    world.supervisor.freeze("frozen").unwrap();
    let pids: Vec<i32> = world.supervisor.status().iter().filter_map(|child| child.pid).collect();
    assert_eq!(world.status_of("frozen").state, ProcessState::Frozen);
    world.supervisor.shutdown().await;
    assert!(pids.len() == 2 && pids.iter().all(|pid| !is_running(*pid)));
    wait_for_exit(grandchild).await;
    assert!(world.supervisor.status().iter().all(|child| child.state == ProcessState::Down));
}

#[tokio::test]
async fn dropping_the_last_handle_leaves_no_process() {
    let world = new_fixture();
    world.supervisor.start(shell_child_settings("w1", ENDLESS_SCRIPT)).await.unwrap();
    let child = world.supervisor.resolve_target("w1").unwrap().remove(0);
    let pid = world.status_of("w1").pid.unwrap();
    drop(world);
    tokio::time::timeout(TIMEOUT, child.stop()).await.unwrap();
    assert!(!is_running(pid));
}

#[tokio::test]
async fn failing_children_are_retried_and_wrong_programs_are_refused() {
    let world = new_fixture();
    world.supervisor.start(shell_child_settings("fails", "exit 8")).await.unwrap();
    let tried = world.wait_until("fails", |process| process.starts >= 3).await;
    assert_eq!(tried.last_end.as_deref(), Some("exit 8"));
    let once = ChildSettings { restart: false, ..shell_child_settings("once", "exit 0") };
    world.supervisor.start(once).await.unwrap();
    let done = world.wait_until("once", |process| process.state == ProcessState::Down).await;
    assert_eq!((done.starts, done.last_end.as_deref()), (1, Some("exit 0")));
    let missing =
        ChildSettings { program: "/no/such".into(), ..shell_child_settings("missing", "") };
    let error = world.supervisor.start(missing).await.unwrap_err();
    assert_eq!(error.to_string(), "cannot start missing: /no/such");
    assert!(matches!(
        world.supervisor.start(shell_child_settings("once", "")).await,
        Err(SupervisorError::NameTaken { .. })
    ));
    world.supervisor.shutdown().await;
}

/// Returns the command that runs this test binary with only the named helper test.
fn helper_command(helper: &str) -> (PathBuf, Vec<String>) {
    let name = format!("supervisor::tests::{helper}");
    let args = ["--exact", &name, "--ignored", "--nocapture"].map(str::to_owned);
    (std::env::current_exe().unwrap(), args.into())
}

#[tokio::test]
#[ignore = "a helper of children_die_when_the_supervisor_is_killed, which runs it"]
async fn helper_supervisor() {
    let world = new_fixture();
    let (program, args) = helper_command("helper_child");
    let child = ChildSettings { program, args, ..shell_child_settings("child", "") };
    world.supervisor.start(child).await.unwrap();
    let log = world.status_of("child").log;
    // The child prints "bound" after it has called `die_with_parent`.
    while !std::fs::read_to_string(&log).unwrap_or_default().contains("bound") {
        tokio::task::yield_now().await;
    }
    println!("\nchild {}", world.status_of("child").pid.unwrap());
    std::future::pending().await
}

#[test]
#[ignore = "a helper of children_die_when_the_supervisor_is_killed, which runs it"]
fn helper_child() {
    die_with_parent().unwrap();
    println!("\nbound");
    std::thread::park();
}

#[tokio::test]
async fn children_die_when_the_supervisor_is_killed() {
    use tokio::io::{AsyncBufReadExt, BufReader};
    let (program, args) = helper_command("helper_supervisor");
    let mut supervisor = tokio::process::Command::new(program)
        .args(args)
        .stdout(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(supervisor.stdout.take().unwrap()).lines();
    let child = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            if let Some(pid) = line.strip_prefix("child ") {
                return pid.parse::<i32>().unwrap();
            }
        }
        panic!("the helper ended early");
    };
    let child = tokio::time::timeout(TIMEOUT, child).await.unwrap();
    assert!(is_running(child));
    supervisor.kill().await.unwrap();
    wait_for_exit(child).await;
}
