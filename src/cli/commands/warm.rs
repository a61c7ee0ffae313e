//! `cryptorun warm`: reads candles and factors, and compares the regions' copies.

mod digest;
mod get;
mod scan;

use crate::{CommandResult, Context, Failure};
use clap::Subcommand;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::SessionStatus;
use cryptorun_view::client::CliClient;
use cryptorun_view::workers::{STATUS_HINT, resolve_region, resolve_scope};
use futures_util::TryStreamExt;
use serde::de::DeserializeOwned;

const RESPONSE_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Read candles, and show how current the copy is and whether it is authoritative
    Get(get::Get),
    /// Filter and rank symbols by their returns, turnover, liquidity and other factors
    Scan(scan::Scan),
    /// Compare every region's copy at the same log position; exits 1 if they differ
    Digest(digest::Digest),
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    match verb {
        Verb::Get(args) => get::run(args, context).await,
        Verb::Scan(args) => scan::run(args, context).await,
        Verb::Digest(args) => digest::run(args, context).await,
    }
}

/// Returns the address of the region's worker, or else of the holder, and the scope's canonical name. Reads that any
/// copy can serve use [`crate::commands::copies`] instead.
pub(crate) async fn find_worker(
    requested: &ScopeId,
    region: Option<&RegionName>,
    context: &Context,
) -> Result<(String, ScopeId), Failure> {
    let region = resolve_region(region, &context.client).await?;
    let sessions: Vec<SessionStatus> = context.client.get("/v1/sessions").await?;
    let scope = resolve_scope(requested, &sessions, &context.client).await?;
    let fits = |s: &&SessionStatus| match &region {
        Some(region) => s.region == *region && (s.scopes.is_empty() || s.scopes.contains(&scope)),
        None => s.holds.iter().any(|lease| lease.scope == scope),
    };
    let found = sessions.iter().filter(|s| !s.barred).filter(fits).min_by_key(|s| s.renewed);
    match (found, &region) {
        (Some(session), _) => Ok((session.addresses.api.clone(), scope)),
        (None, Some(region)) => {
            let message = format!("no worker in {region} with a session serves {scope}");
            Err(Failure::check_hint(message, STATUS_HINT))
        }
        (None, None) => Err(Failure::check_hint(format!("nobody holds {scope}"), STATUS_HINT)),
    }
}

/// Reads a JSON response of many rows. `hint` names another way to get more of them than fit in memory.
async fn fetch_rows<T: DeserializeOwned>(
    worker: &CliClient,
    path: &str,
    hint: &str,
) -> Result<T, Failure> {
    let (mut parts, mut body) = (worker.download(path).await?.chunks, Vec::new());
    while let Some(part) = parts.try_next().await.map_err(incomplete_response)? {
        body.extend(part);
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(Failure::usage_hint("the rows take more than 64 MiB", hint));
        }
    }
    serde_json::from_slice(&body).map_err(incomplete_response)
}

fn incomplete_response(cause: impl std::fmt::Display) -> Failure {
    Failure::check(format!("the response is incomplete: {cause}"))
}
