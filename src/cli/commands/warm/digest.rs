//! `warm digest`: checks that all regions' copies have identical rows at the same position.

use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::wire::{SessionStatus, WarmDigest};
use cryptorun_view::client::query;
use cryptorun_view::render::table::Table;
use cryptorun_view::workers::resolve_scope;
use std::time::{Duration, Instant};

/// How long to wait for all regions' copies to reach the same log position.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Args)]
pub struct Digest {
    /// Scope group, such as global in warm/global
    #[arg(long, default_value = "global", value_parser = cryptorun_view::args::parse_warm_group)]
    group: String,
}

pub async fn run(args: Digest, context: &mut Context) -> CommandResult {
    let scope = resolve_scope(&ScopeId::new(Tier::Warm, &args.group), &[], &context.client).await?;
    let begun = Instant::now();
    let copies = loop {
        let copies = fetch(&scope, context).await?;
        let same_position =
            copies.windows(2).all(|pair| pair[0].position.seq == pair[1].position.seq);
        if same_position || begun.elapsed() >= CATCH_UP_TIMEOUT {
            break copies;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let same =
        |of: fn(&WarmDigest) -> String| copies.windows(2).all(|pair| of(&pair[0]) == of(&pair[1]));
    let same_position = same(|copy| copy.position.seq.to_string());
    let equal = same(|copy| format!("{} {}", copy.position, copy.digest));
    context.show(&copies, |copies, screen| {
        let mut table = Table::new(&["REGION", "RECORD", "ROWS", "DIGEST"]);
        for copy in copies {
            table.row(&[&copy.region, &copy.position.seq, &copy.rows, &copy.digest.short()]);
        }
        let verdict = match (same_position, equal) {
            (true, true) => format!("{} copies of {scope} are the same\n", copies.len()),
            (true, false) => format!("COPIES OF {scope} DIFFER\n"),
            (false, _) => {
                "the copies are at different positions, so they cannot be compared\n".to_owned()
            }
        };
        table.draw(&screen.terminal) + &verdict
    })?;
    Ok(if equal { Exit::Done } else { Exit::CheckFailed })
}

/// Fetches the digest of each region's copy.
async fn fetch(scope: &ScopeId, context: &Context) -> Result<Vec<WarmDigest>, Failure> {
    let sessions: Vec<SessionStatus> = context.client.get("/v1/sessions").await?;
    let path = format!("/v1/warm/digest?scope={}", query(&scope.to_string()));
    let mut copies: Vec<WarmDigest> = Vec::new();
    for session in sessions.iter().filter(|session| !session.barred) {
        match context.client.at(&session.addresses.api).get::<WarmDigest>(&path).await {
            Ok(copy) => copies.push(copy),
            Err(Failure::Refused(problem)) if problem.status == 421 => {} // This worker has no copy of the scope.
            Err(failure) => return Err(failure),
        }
    }
    copies.sort_by(|a, b| a.region.cmp(&b.region));
    copies.dedup_by(|a, b| a.region == b.region);
    Ok(copies)
}
