//! The demo: runs three regions on one machine through a failure scenario, and verifies the outcome.
//!
//! Nodes, workers and the venue simulator are separate processes under a supervisor. Links between regions are relays
//! that add delay and can be cut. The scenario ([`stages`]) uses the same API and commands as an operator
//! ([`operator`]). The final checks ([`proof`]) use the journals, the audit log and the cluster state, never the
//! stages' own results.
//!
//! Invariants: no process outlives the demo, however it ends; the demo never deletes files from a folder that no demo
//! created.

mod history;
mod hold;
pub mod layout;
pub mod operator;
pub mod proof;
pub mod report;
pub mod signing;
pub mod stages;
pub mod tiers;

pub use layout::{
    BASE_PORT, CLUSTER, DemoOptions, Lab, REGIONS, REQUESTS_PER_SECOND, RegionLinks, Site,
};

use crate::ports::PortError;
use crate::supervisor::SupervisorError;
use crate::wan::WanError;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::boxed;
use cryptorun_platform::shutdown::Shutdown;
use std::path::PathBuf;

/// An error that ends the demo early, or a failed final check.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    /// An option is invalid.
    #[error("{0}")]
    Options(String),
    /// A problem on this machine prevents the demo from running.
    #[error("{what}")]
    CannotStart {
        what: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A stage did not have the expected result.
    #[error("stage {stage}: {what}")]
    Stage { stage: &'static str, what: String },
    /// A stage timed out waiting for a condition.
    #[error("stage {stage}: {what} did not happen within {within}; last seen: {seen}")]
    TimedOut { stage: &'static str, what: String, within: Millis, seen: String },
    /// The final checks found violated invariants.
    #[error("{broken} of {checked} invariants do not hold")]
    InvariantsViolated { broken: usize, checked: usize },
    /// A shutdown signal interrupted the demo.
    #[error("stopped")]
    Stopped,
}

impl DemoError {
    /// Returns the exit code, as documented in `docs/cli.md`.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Options(_) => 2,
            Self::CannotStart { .. } => 8,
            Self::Stage { .. } | Self::TimedOut { .. } | Self::InvariantsViolated { .. } => 1,
            Self::Stopped => 130,
        }
    }

    fn cannot_start(
        what: impl Into<String>,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        Self::CannotStart { what: what.into(), source: Box::new(source) }
    }
}

impl From<SupervisorError> for DemoError {
    fn from(error: SupervisorError) -> Self {
        Self::cannot_start("cannot run a process of the demo", error)
    }
}

impl From<WanError> for DemoError {
    fn from(error: WanError) -> Self {
        Self::cannot_start("cannot create the links between regions", error)
    }
}

impl From<PortError> for DemoError {
    fn from(error: PortError) -> Self {
        Self::cannot_start(format!("{error}"), error)
    }
}

/// Runs the demo until it finishes or `shutdown` is triggered, then stops all its processes. Returns the path of the
/// report.
#[boxed(?Send)]
pub async fn run(options: DemoOptions, shutdown: Shutdown) -> Result<PathBuf, DemoError> {
    let lab = layout::Lab::prepare(&options).await?;
    let result = tokio::select! {
        result = stages::run(&lab, &options) => result,
        () = shutdown.draining() => Err(DemoError::Stopped),
    };
    let report = lab.folder.join("report.json");
    let result = match result {
        Ok(()) if options.hold => {
            hold::serve_until_shutdown(&lab, &options, &shutdown).await;
            Ok(report)
        }
        Ok(()) => Ok(report),
        Err(DemoError::Stopped) => Err(DemoError::Stopped),
        Err(error) => {
            eprintln!("logs of every process: {}", lab.folder.join("logs").display());
            Err(error)
        }
    };
    lab.stop().await;
    result
}
