//! `cryptorun reviews`: lists, claims and decides reviews of diverged writes that need a human decision.

use crate::{CommandResult, Context, Exit, Failure};
use clap::{Args, Subcommand};
use cryptorun_core::model::record::Review;
use cryptorun_core::wire::ReasonRequest;
use cryptorun_view::render::text::format_time;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// List reviews of diverged writes, newest first
    List(List),
    /// Assign a review to yourself
    Claim(Claim),
    /// Record the decision of a review
    Decide(Decide),
}

#[derive(Clone, Debug, Args)]
pub struct List {
    /// Only this review
    id: Option<u64>,
}

#[derive(Clone, Debug, Args)]
pub struct Claim {
    /// Number of the review
    id: u64,
}

#[derive(Clone, Debug, Args)]
pub struct Decide {
    /// Number of the review
    id: u64,
    /// Decision, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    match verb {
        Verb::List(args) => list(args, context).await,
        Verb::Claim(args) => claim(args, context).await,
        Verb::Decide(args) => decide(args, context).await,
    }
}

async fn list(args: List, context: &mut Context) -> CommandResult {
    let mut reviews: Vec<Review> = context.client.get("/v1/reviews").await?;
    reviews.retain(|review| args.id.is_none_or(|id| id == review.id));
    if let (Some(id), true) = (args.id, reviews.is_empty()) {
        return Err(Failure::usage_hint(format!("no review {id}"), "all: cryptorun reviews list"));
    }
    context.show(&reviews, |reviews, _| match reviews.is_empty() {
        true => "no reviews\n".to_owned(),
        false => reviews.iter().map(format_review).collect(),
    })?;
    Ok(Exit::Done)
}

fn format_review(review: &Review) -> String {
    let Review { id, scope, what, at, claimed, decided } = review;
    let next = match (decided, claimed) {
        (Some((who, decision, at)), _) => format!("{who}, {}: {decision}", format_time(at.wall)),
        (None, Some((who, since))) => format!("claimed by {who} since {}", format_time(since.wall)),
        (None, None) => format!(
            "inspect: cryptorun reconcile plan --tier {} --group {}\n  decide:  cryptorun reviews decide \
             {id} --reason \"…\"",
            scope.tier, scope.group
        ),
    };
    format!("{id} {scope} {} {what}\n  {next}\n", format_time(at.wall))
}

async fn claim(args: Claim, context: &mut Context) -> CommandResult {
    let (id, request) = (args.id, ReasonRequest::default());
    let path = format!("/v1/reviews/{id}/claim");
    let accepted = context.post(&path, &request).await?;
    context.show(&accepted, |_, _| format!("review {id} is yours\n"))?;
    Ok(Exit::Done)
}

async fn decide(args: Decide, context: &mut Context) -> CommandResult {
    let (id, request) = (args.id, ReasonRequest { reason: Some(args.reason) });
    let path = format!("/v1/reviews/{id}/decide");
    let accepted = context.post(&path, &request).await?;
    context.show(&accepted, |_, _| format!("review {id} is decided\n"))?;
    Ok(Exit::Done)
}
