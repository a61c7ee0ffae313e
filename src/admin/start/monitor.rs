//! Reports what happens while `start` runs, and renews its certificates.

use super::deployment::LocalDeployment;
use super::processes::{CONSOLE, Processes, console_address};
use super::progress::LookbackProgress;
use cryptorun_archive::fetch::{FetchKind, FetchStatus};
use cryptorun_core::wire::Status;
use cryptorun_view::client::CliClient;
use cryptorun_view::render::status::problems;
use cryptorun_view::render::text::one_line;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
const TICKS_PER_CHECK: u64 = 10;
/// A problem is reported when this many checks in a row have found one. Shorter ones are normal after a start.
const FAILED_CHECKS_MIN: u32 = 4;
/// The least distance between two reports about one process, so that a crash loop does not flood the terminal.
const TICKS_PER_RESTART_REPORT: u64 = 60;

struct Monitor<'a> {
    client: CliClient,
    deployment: &'a LocalDeployment,
    processes: &'a Processes,
    /// The option that selects this cluster's context in a printed command.
    context_option: &'a str,
    progress: LookbackProgress,
    /// For each process, the number of its starts that were reported, and the first tick for the next report.
    reported: BTreeMap<String, (u64, u64)>,
    /// The start of the console whose address was printed.
    announced_console: Option<u64>,
    failed_checks: u32,
    has_renewal_failed: bool,
}

pub async fn watch(
    client: CliClient,
    deployment: &LocalDeployment,
    processes: &Processes,
    context_option: &str,
) -> Infallible {
    let mut monitor = Monitor {
        client,
        deployment,
        processes,
        context_option,
        progress: LookbackProgress::new(),
        reported: BTreeMap::new(),
        announced_console: None,
        failed_checks: 0,
        has_renewal_failed: false,
    };
    monitor.announce_console();
    say!("next, in another terminal: cryptorun warm scan{context_option}");
    say!("Ctrl-C stops everything and keeps the data");
    let mut tick: u64 = 0;
    loop {
        monitor.report_restarts(tick);
        monitor.announce_console();
        if tick.is_multiple_of(TICKS_PER_CHECK) {
            monitor.renew_certificates();
            monitor.check_status().await;
        }
        // A sleep of the host leaves new work.
        if !monitor.progress.is_finished() || tick.is_multiple_of(TICKS_PER_CHECK) {
            monitor.poll_lookback().await;
        }
        tick += 1;
        tokio::time::sleep(TICK).await;
    }
}

impl Monitor<'_> {
    fn announce_console(&mut self) {
        let console = self.processes.status().into_iter().find(|it| it.name == CONSOLE);
        if let Some(console) = console.filter(|it| Some(it.starts) != self.announced_console)
            && let Some(address) = console_address(&console)
        {
            self.announced_console = Some(console.starts);
            self.progress.print(&format!("console: {address}market"));
        }
    }

    fn report_restarts(&mut self, tick: u64) {
        // A restarted console shows in its new address.
        for process in self.processes.status().into_iter().filter(|it| it.name != CONSOLE) {
            let (starts, due) = self.reported.entry(process.name.clone()).or_insert((1, 0));
            if process.starts > *starts && tick >= *due {
                (*starts, *due) = (process.starts, tick + TICKS_PER_RESTART_REPORT);
                let (name, end) = (process.name, process.last_end.unwrap_or_default());
                let log = process.log.display();
                self.progress.print(&format!(
                    "warning: the {name} ended ({end}) and was restarted; see {log}"
                ));
            }
        }
    }

    /// Renews the certificates if that is due. The node and the worker load them by themselves.
    fn renew_certificates(&mut self) {
        if !self.deployment.is_renewal_due() {
            return;
        }
        let renewed = self.deployment.render().and_then(|()| self.deployment.connect());
        let had_failed = std::mem::replace(&mut self.has_renewal_failed, renewed.is_err());
        match renewed {
            Ok(client) => {
                self.client = client;
                self.processes.restart_console();
            }
            Err(_) if had_failed => {}
            Err(failure) => {
                self.progress.print(&format!("warning: cannot renew the certificates: {failure}"))
            }
        }
    }

    async fn check_status(&mut self) {
        let problem = match self.client.get::<Status>("/v1/status").await {
            Ok(status) => problems(&status).into_iter().next(),
            Err(_) => Some("the node does not answer".to_owned()),
        };
        let was_reported = self.failed_checks >= FAILED_CHECKS_MIN;
        self.failed_checks = problem.as_ref().map_or(0, |_| self.failed_checks.saturating_add(1));
        match problem {
            Some(problem) if self.failed_checks == FAILED_CHECKS_MIN => {
                let (problem, option) = (one_line(&problem), self.context_option);
                let backlog = match self.progress.has_missed_trades() {
                    true => {
                        "\n  pairs count as stale until their missed trades are fetched; the scan has its own age"
                    }
                    false => "",
                };
                self.progress.print(&format!(
                    "warning: {problem}{backlog}\n  see: cryptorun status{option}"
                ));
            }
            None if was_reported => self.progress.print("the warning has ended"),
            _ => {}
        }
    }

    async fn poll_lookback(&mut self) {
        let worker = self.deployment.worker(&self.client);
        let path = "/v1/cold/fetches?scope=cold/global";
        // The worker refuses until it holds the scope and has surveyed its tables; `check_status` reports a lasting fault.
        if let Ok(fetches) = worker.get::<Vec<FetchStatus>>(path).await {
            self.progress.update(fetches.iter().find(|it| it.kind == FetchKind::Lookback));
        }
    }
}
