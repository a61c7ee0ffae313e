//! `cryptorun hot`: live trades, as each region has them.

mod feeds;
pub(crate) mod gaps;
mod pairs;
mod quotes;
mod reconcile;
mod tail;

use crate::Ended;
use crate::context::Context;
use clap::Subcommand;

/// The verbs.
#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Print a symbol's latest trades, with how each came to that region
    Tail(tail::Tail),
    /// Show what each symbol is bid and asked now
    Quotes(quotes::Quotes),
    /// Show the state of each venue's connections, and pairs that are set aside
    Feeds(feeds::Feeds),
    /// List what venues trade now, to choose what to follow
    Pairs(pairs::Pairs),
    /// Show how far each region's trades are complete; exits 1 where some are missing
    Gaps(gaps::Gaps),
    /// Compare a region's trades on the disk with every other's, and fill what either lacks
    Reconcile(reconcile::Reconcile),
}

pub async fn run(verb: Verb, context: &mut Context) -> Ended {
    match verb {
        Verb::Tail(args) => tail::run(args, context).await,
        Verb::Quotes(args) => quotes::run(args, context).await,
        Verb::Feeds(args) => feeds::run(args, context).await,
        Verb::Pairs(args) => pairs::run(args, context).await,
        Verb::Gaps(args) => gaps::run(args, context).await,
        Verb::Reconcile(args) => reconcile::run(args, context).await,
    }
}
