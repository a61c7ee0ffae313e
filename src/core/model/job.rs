//! The result of a scheduled job's last period.

use crate::model::scope::ScopeId;
use crate::types::region::RegionName;
use crate::types::time::WallTime;
use serde::{Deserialize, Serialize};

/// The end of a period, as one of the job's processes saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum JobResult {
    /// This process ran the job, which ended with this exit code.
    Exited(u8),
    /// No process started the job in time.
    Skipped,
}

/// The last period of a scheduled job that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobRun {
    pub scope: ScopeId,
    /// The region that ran the job, or that reported the period as skipped.
    pub region: RegionName,
    /// The job's last start.
    pub started_at: Option<WallTime>,
    pub ended_at: WallTime,
    /// Absent if the period was skipped.
    pub exit_code: Option<u8>,
    /// The end of the last run that exited with 0.
    pub succeeded_at: Option<WallTime>,
}

impl JobRun {
    pub fn has_succeeded(&self) -> bool {
        self.exit_code == Some(0)
    }

    /// Completes a sentence whose subject is the run.
    pub fn outcome(&self) -> String {
        match self.exit_code {
            Some(0) => format!("succeeded in {}", self.region),
            Some(code) => format!("failed in {} with exit code {code}", self.region),
            None => "was skipped".to_owned(),
        }
    }
}
