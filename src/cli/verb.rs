//! The verbs there are; doc comments are the help text.

use crate::args::ClientArgs;
use clap::{Args, Subcommand};

/// What an operator can ask the cluster; the program's other processes stand beside these.
#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Look at, ask for, approve and follow changes of authority
    Replication(Family<crate::replication::Verb>),
    /// Read, report, export and prove the audit
    Audit(Family<crate::audit::Verb>),
    /// Found and look after the control plane
    Cluster(Family<crate::cluster::Verb>),
    /// Take a region out of use for a while, and back
    Region(Family<crate::region::Verb>),
    /// Take back in what was cut off when a scope moved
    Reconcile(Family<crate::reconcile::Verb>),
    /// What was cut off when a scope moved, and what people say of it
    Reviews(Family<crate::reviews::Verb>),
    /// Read live trades, as each region has them
    Hot(Family<crate::hot::Verb>),
    /// Read warm data
    Warm(Family<crate::warm::Verb>),
    /// History as tables: what each region has, and whether it is whole
    Cold(Family<crate::cold::Verb>),
    /// Check that the data of every region is complete and valid
    Data(Family<crate::data::Verb>),
    /// Answer what an auditor asks
    Compliance(Family<crate::compliance::Verb>),
    /// Whom the cluster notifies, and trying it
    Notify(Family<crate::notify::Verb>),
    /// What the cluster agreed on, and changing it; checks files, too
    Config(Family<crate::config::Verb>),
    /// Show the service levels: what each is now, and where that is worst
    Slo(crate::slo::Slo),
    /// Show who I am to the cluster and what waits for me
    Whoami(ClientArgs),
    /// Print a completion script for a shell
    Completions(crate::completions::Completions),
}

/// A family of verbs and the settings they share.
#[derive(Clone, Debug, Args)]
pub struct Family<V: Subcommand> {
    /// The client's settings.
    #[command(flatten)]
    pub client: ClientArgs,
    /// Which.
    #[command(subcommand)]
    pub verb: V,
}
