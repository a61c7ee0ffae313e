//! Process exit codes. Scripts depend on them, so the numbers are stable; `docs/cli.md` lists them.

use cryptorun_core::model::promotion::{PromotionOutcome, State};

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded, or a dry run found that it would.
    Done = 0,
    /// A check found a problem.
    CheckFailed = 1,
    /// The arguments are invalid.
    Usage = 2,
    /// The cluster refused the request; retrying will not help.
    Refused = 3,
    /// No endpoint responded, and nothing was changed. Safe to retry.
    Unreachable = 4,
    /// The change may have taken effect. Check before retrying.
    Unknown = 5,
    /// The request was accepted, but still waits for approvals or is running.
    Pending = 6,
    /// The promotion was rolled back; the scope is unchanged or vacant.
    RolledBack = 7,
    /// A process such as `node`, `worker` or `demo` could not start.
    CannotStart = 8,
}

impl Exit {
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns the exit code for a promotion in this state.
    pub fn of(state: &State) -> Self {
        match state {
            State::Waiting | State::Running => Self::Pending,
            State::Ended(PromotionOutcome::Done) => Self::Done,
            State::Ended(PromotionOutcome::RolledBack { .. }) => Self::RolledBack,
            State::Ended(
                PromotionOutcome::Superseded { .. }
                | PromotionOutcome::Denied { .. }
                | PromotionOutcome::Cancelled { .. }
                | PromotionOutcome::Expired
                | PromotionOutcome::Void { .. },
            ) => Self::Refused,
        }
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}
