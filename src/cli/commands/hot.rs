//! `cryptorun hot`: inspects each region's live trades and quotes.

mod feeds;
pub(crate) mod gaps;
mod liquidity;
mod pairs;
mod quotes;
mod reconcile;
mod tail;

use crate::{CommandResult, Context};
use clap::Subcommand;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Print a symbol's latest trades and how each reached the region
    Tail(tail::Tail),
    /// Show the current best bid and ask of each symbol
    Quotes(quotes::Quotes),
    /// Show the current spread and order book depth of each symbol
    Liquidity(liquidity::Liquidity),
    /// Show the state of each venue's connections, and pairs that are set aside (not being streamed)
    Feeds(feeds::Feeds),
    /// List the pairs that each venue trades
    Pairs(pairs::Pairs),
    /// Show gaps in each region's live trades; exits 1 if there are any
    Gaps(gaps::Gaps),
    /// Compare a region's stored trades with the other regions' and fill the gaps on both sides
    Reconcile(reconcile::Reconcile),
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    match verb {
        Verb::Tail(args) => tail::run(args, context).await,
        Verb::Quotes(args) => quotes::run(args, context).await,
        Verb::Liquidity(args) => liquidity::run(args, context).await,
        Verb::Feeds(args) => feeds::run(args, context).await,
        Verb::Pairs(args) => pairs::run(args, context).await,
        Verb::Gaps(args) => gaps::run(args, context).await,
        Verb::Reconcile(args) => reconcile::run(args, context).await,
    }
}
