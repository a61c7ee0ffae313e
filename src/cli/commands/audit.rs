//! `cryptorun audit`: lists, exports and verifies the audit log.

mod approvals;
mod checkpoint;
mod export;
pub mod file;
mod list;
mod prove;
mod report;
mod roster;
mod solo_acts;
mod verify;
mod who;

pub use approvals::{ApprovalsVerdict, Unproven};
pub use prove::ExportProof;
pub use report::{PhaseDuration, PromotionAudit};
pub use roster::{RosterSpan, WeakEntry};
pub use verify::FileVerdict;
pub use who::ActorHistory;

use crate::output::screen::Screen;
use crate::{CommandResult, Context};
use clap::Subcommand;
use cryptorun_view::args::{ClientArgs, Format};
use cryptorun_view::audit::AuditGap;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// List entries, oldest first
    List(list::List),
    /// Verify the hash chain and the signed approvals of the cluster's log or of an export; exits 1 if they fail
    Verify(verify::Verify),
    /// Show one promotion from request to outcome
    Report(report::ReportArgs),
    /// Show the actions and refusals of one identity
    Who(who::Who),
    /// Export a range of the audit log to a verifiable file
    Export(export::Export),
    /// Prove that an entry is in the audit log; the proof can be checked offline
    Prove(prove::Prove),
    /// Print a checkpoint (the audit log's latest hash, signed by a node) to store elsewhere
    Checkpoint,
}

impl Verb {
    /// Returns whether the command runs without contacting a cluster.
    pub fn is_offline(&self) -> bool {
        match self {
            Self::List(_) | Self::Export(_) | Self::Checkpoint => false,
            Self::Verify(args) => args.file.is_some(),
            Self::Report(args) => args.file.is_some(),
            Self::Who(args) => args.file.is_some(),
            Self::Prove(args) => args.is_offline(),
        }
    }
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    match verb {
        Verb::List(args) => list::run(args, context).await,
        Verb::Verify(args) => verify::run(args, context).await,
        Verb::Report(args) => report::run(args, context).await,
        Verb::Who(args) => who::run(args, context).await,
        Verb::Export(args) => export::run(args, context).await,
        Verb::Prove(args) => prove::run(args, context).await,
        Verb::Checkpoint => checkpoint::run(context).await,
    }
}

/// Runs a subcommand that reads a file instead of querying the cluster.
pub fn run_offline(verb: Verb, client: &ClientArgs, screen: &mut Screen) -> CommandResult {
    let format: Format = client.output;
    match verb {
        Verb::Verify(args) => verify::run_offline(args, format, screen),
        Verb::Report(args) => report::run_offline(&args, format, screen),
        Verb::Who(args) => who::run_offline(args, format, screen),
        Verb::Prove(args) => prove::run_offline(args, client, screen),
        Verb::List(_) | Verb::Export(_) | Verb::Checkpoint => {
            unreachable!("these ask the cluster")
        }
    }
}

/// Prints the ranges of audit entries that the node could not supply. Returns whether there were any.
fn report_gaps(gaps: &[AuditGap], screen: &mut Screen) -> bool {
    for gap in gaps {
        screen.print_stderr(format_args!(
            "gap: {gap} not available from this node; the output is incomplete"
        ));
    }
    if !gaps.is_empty() {
        screen.print_stderr("hint: ask another node: --endpoints HOST:PORT");
    }
    !gaps.is_empty()
}
