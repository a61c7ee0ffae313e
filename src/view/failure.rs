//! Command errors, classified by what the caller should do next.
//!
//! This module maps each error to an exit code and a message. The server's message is shown verbatim, with any hint on
//! its own line.

use crate::exit::Exit;
use cryptorun_client::api::ApiError;
pub use cryptorun_client::api::FailedEndpoint;
use cryptorun_client::lease::LeaseError;
use cryptorun_core::wire::Problem;
use cryptorun_platform::settings::SettingsError;
use std::error::Error;
use std::fmt;

/// The reason why a command produced no result.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The arguments are invalid.
    #[error("{message}")]
    Usage { message: String, hint: Option<String> },
    /// The cluster refused the request.
    #[error("{}", crate::render::text::one_line(&.0.detail))]
    Refused(Box<Problem>),
    /// No endpoint could serve the request, and nothing was changed.
    #[error("no endpoint could serve the request")]
    Unreachable {
        /// The endpoints in the order in which they were tried.
        tried: Vec<FailedEndpoint>,
        hint: Option<String>,
    },
    /// A change was sent, but the client could not determine whether it took effect.
    #[error("outcome unknown: request {key} was sent and no response arrived")]
    Unknown {
        /// The request's idempotency key.
        key: String,
        /// The endpoints tried after the request was sent.
        tried: Vec<FailedEndpoint>,
    },
    /// A check found a problem.
    #[error("{message}")]
    Check { message: String, hint: Option<String> },
    /// The reader of stdout closed the pipe.
    #[error("the output was closed")]
    BrokenPipe,
    #[error("cannot write the output")]
    Output(#[source] std::io::Error),
}

impl Failure {
    /// Creates a usage error.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::Usage { message: message.to_string(), hint: None }
    }

    /// Creates a usage error with a hint on how to fix it.
    pub fn usage_hint(message: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self::Usage { message: message.to_string(), hint: Some(hint.to_string()) }
    }

    /// Creates the error of a failed check.
    pub fn check(message: impl fmt::Display) -> Self {
        Self::Check { message: message.to_string(), hint: None }
    }

    /// Creates the error of a failed check, with a hint on what to do next.
    pub fn check_hint(message: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self::Check { message: message.to_string(), hint: Some(hint.to_string()) }
    }

    /// Returns the advice that accompanies an invalid argument, a failed check or a refusal.
    pub fn hint(&self) -> Option<&str> {
        match self {
            Self::Usage { hint, .. } | Self::Check { hint, .. } => hint.as_deref(),
            Self::Refused(problem) => problem.hint.as_deref(),
            _ => None,
        }
    }

    pub fn exit(&self) -> Exit {
        match self {
            Self::Usage { .. } => Exit::Usage,
            Self::Refused(problem) if is_usage_problem(problem) => Exit::Usage,
            Self::Refused(_) => Exit::Refused,
            Self::Unreachable { .. } => Exit::Unreachable,
            Self::Unknown { .. } => Exit::Unknown,
            Self::Check { .. } | Self::Output(_) => Exit::CheckFailed,
            // A closed pipe, as in `… | head`, is not an error.
            Self::BrokenPipe => Exit::Done,
        }
    }

    /// Returns the text for stderr: an `error:` or `refused:` line, any details, and the hint.
    pub fn text(&self) -> String {
        let prefix = if self.exit() == Exit::Refused { "refused" } else { "error" };
        let mut text = format!("{prefix}: {self}\n");
        let mut hint = None;
        match self {
            Self::Usage { hint: h, .. } | Self::Check { hint: h, .. } => hint = h.clone(),
            Self::Refused(problem) => {
                if problem.predicates.iter().any(|p| p.blocks()) {
                    text.push_str(&crate::render::decision::predicates(&problem.predicates));
                }
                for d in &problem.differences {
                    text.push_str(&format!("  {}\n", d.change));
                }
                hint = problem.hint.clone();
            }
            Self::Unreachable { tried, hint: h } => {
                append_failed_endpoints(&mut text, tried);
                hint = h.clone();
            }
            Self::Unknown { key, tried } => {
                append_failed_endpoints(&mut text, tried);
                hint = Some(format!(
                    "it may have taken effect; check with: cryptorun replication history\n\x20     the \
                     same command with --request {key} takes effect at most once"
                ));
            }
            Self::Output(cause) => text.push_str(&format!("  {cause}\n")),
            Self::BrokenPipe => return String::new(),
        }
        if let Some(hint) = hint {
            text.push_str(&format!("hint: {hint}\n"));
        }
        text
    }
}

fn append_failed_endpoints(text: &mut String, tried: &[FailedEndpoint]) {
    for one in tried {
        text.push_str(&format!("  {}: {}\n", one.endpoint, one.cause));
    }
}

/// Problem types that mean the request is invalid, regardless of the caller and the cluster's state.
const USAGE_PROBLEMS: [&str; 6] =
    ["unknown_region", "no_scope", "invalid", "malformed", "usage", "reason_missing"];

fn is_usage_problem(problem: &Problem) -> bool {
    problem.status == 400 || USAGE_PROBLEMS.contains(&problem.name())
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        match error {
            ApiError::Refused(problem) => Self::Refused(problem),
            ApiError::Unreachable { tried, hint } => Self::Unreachable { tried, hint },
            ApiError::Unknown { key, tried } => Self::Unknown { key, tried },
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => Self::BrokenPipe,
            _ => Self::Output(error),
        }
    }
}

/// Converts an error in a settings file into a usage error.
pub fn settings_failure(error: SettingsError) -> Failure {
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    Failure::usage(format!("{error}{cause}"))
}

impl From<LeaseError> for Failure {
    fn from(error: LeaseError) -> Self {
        match error {
            LeaseError::Rejected(problem) => Self::Refused(problem),
            LeaseError::NotAService(_) => Self::usage_hint(
                error,
                "use the bundle that `cryptorun deploy render` writes to services/NAME@REGION",
            ),
            LeaseError::NotAnApplication(ref scope) => Self::usage_hint(
                &error,
                format!(
                    "to learn whether your region is its primary: cryptorun lease agent {scope}"
                ),
            ),
            LeaseError::TokenOverflow(_) => Self::check(error),
        }
    }
}
