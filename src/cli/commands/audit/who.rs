//! `audit who`: lists one identity's actions and refused requests.

use super::file::find_in_export;
use super::report_gaps;
use crate::invocation::{Context, show};
use crate::output::audit as render;
use crate::output::screen::Screen;
use crate::{CommandResult, Exit, Failure};
use clap::Args;
use cryptorun_core::model::audit::{AuditEntry, AuditFilter};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::users::{Actor, OperatorId};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_view::args::Format;
use cryptorun_view::audit::{AuditGap, AuditMatches, find, period_filter};
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Who {
    /// Identity: a user such as ana, a SPIFFE id, 'service NAME', 'worker NAME', 'node 1', controller or time
    #[arg(value_name = "OPERATOR", value_parser = parse_identity)]
    who: Actor,
    /// Start time
    #[arg(long, value_name = "TIME", value_parser = cryptorun_view::args::parse_time_or_age)]
    since: Option<WallTime>,
    /// End time
    #[arg(long, value_name = "TIME", value_parser = cryptorun_view::args::parse_time_or_age)]
    until: Option<WallTime>,
    /// Verify and read this export instead of querying the cluster
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
}

/// The audit entries of one identity.
#[derive(Clone, Debug, Serialize)]
pub struct ActorHistory {
    pub who: Actor,
    pub since: Option<WallTime>,
    pub until: Option<WallTime>,
    /// Number of entries that record a refused request.
    pub refused: usize,
    /// Matching entries, oldest first.
    pub entries: Vec<AuditEntry>,
    /// Sequence number of the first entry searched.
    pub first: u64,
    /// Position of the last entry searched.
    pub end: Position,
    /// Ranges of entries that were unavailable.
    pub gaps: Vec<AuditGap>,
}

impl Who {
    fn filter(&self) -> Result<AuditFilter, Failure> {
        Ok(AuditFilter { by: Some(self.who.clone()), ..period_filter(self.since, self.until)? })
    }

    fn into_history(self, found: AuditMatches) -> ActorHistory {
        let AuditMatches { entries, first, end, gaps, .. } = found;
        let refused = entries.iter().filter(|entry| entry.action == "refused").count();
        let Self { who, since, until, .. } = self;
        ActorHistory { who, since, until, refused, entries, first, end, gaps }
    }
}

pub async fn run(args: Who, context: &mut Context) -> CommandResult {
    let found = find(&args.filter()?, 1, None, &context.client).await?;
    if found.entries.is_empty() && found.gaps.is_empty() {
        ensure_known_user(&args, context).await?;
    }
    let history = args.into_history(found);
    print(&history, context.format, &mut context.screen)
}

/// Parses an identity, given as the audit log writes it or as a SPIFFE id.
fn parse_identity(text: &str) -> Result<Actor, Failure> {
    if !text.starts_with("spiffe://") {
        return text.parse().map_err(Failure::usage);
    }
    let SpiffeId { class, id, .. } = text.parse().map_err(Failure::usage)?;
    match class {
        IdentityClass::Person => Ok(Actor::Person(OperatorId(id))),
        IdentityClass::Service => Ok(Actor::Service(id)),
        IdentityClass::Worker => Ok(Actor::Worker(id)),
        IdentityClass::Node => parse_identity(&format!(
            "node {}",
            id.trim_start_matches(|c: char| !c.is_ascii_digit())
        )),
    }
}

/// Fails for an unknown user, so that a mistyped name is not mistaken for a user without entries.
async fn ensure_known_user(args: &Who, context: &Context) -> Result<(), Failure> {
    let Actor::Person(typed) = &args.who else { return Ok(()) };
    let config: ClusterConfig = context.client.get("/v1/config").await?;
    let people = config.people.keys().filter(|id| !id.0.starts_with("service:"));
    if people.clone().any(|id| id.0.eq_ignore_ascii_case(&typed.0)) {
        return Ok(());
    }
    // A user who was removed from the configuration may have entries outside the requested period.
    let ever = AuditFilter { by: Some(args.who.clone()), ..AuditFilter::default() };
    let dated = args.since.is_some() || args.until.is_some();
    if dated && !find(&ever, 1, None, &context.client).await?.entries.is_empty() {
        return Ok(());
    }
    let known: Vec<String> = people.map(ToString::to_string).collect();
    Err(Failure::usage(format!("unknown identity '{typed}'; known: {}", known.join(", "))))
}

/// Searches an export instead of the cluster's audit log.
pub fn run_offline(args: Who, format: Format, screen: &mut Screen) -> CommandResult {
    let (filter, file) = (args.filter()?, args.file.clone().unwrap_or_default());
    let mut known = BTreeSet::new();
    let found = find_in_export(&file, |entry| {
        known.insert(entry.actor.to_string());
        filter.matches(entry)
    })?;
    let same = |name: &String| name.eq_ignore_ascii_case(&args.who.to_string());
    if found.entries.is_empty() && !known.iter().any(same) {
        let known: Vec<String> = known.into_iter().collect();
        let message =
            format!("{} has no entries; known identities: {}", args.who, known.join(", "));
        return Err(Failure::usage(message));
    }
    let history = args.into_history(found);
    print(&history, format, screen)
}

fn print(history: &ActorHistory, format: Format, screen: &mut Screen) -> CommandResult {
    show(format, screen, history, |history, screen| {
        render::actor_history(history, &screen.terminal)
    })?;
    Ok(if report_gaps(&history.gaps, screen) { Exit::CheckFailed } else { Exit::Done })
}
