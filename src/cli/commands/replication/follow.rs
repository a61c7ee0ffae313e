//! Follows a promotion until it ends, the timeout expires, or the user presses Ctrl-C.
//!
//! Stopping early never affects the promotion, and prints the commands to check or cancel it.

use crate::{CommandResult, Context, Exit, Failure};
use cryptorun_core::model::promotion::{Promotion, PromotionId, State, StepState};
use cryptorun_core::wire::PromotionStatus;
use cryptorun_view::render::promotion as render;
use cryptorun_view::render::text::escape_hidden;
use indicatif::ProgressBar;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Reads one promotion, as of log index `index` or later.
pub async fn fetch(
    id: PromotionId,
    index: Option<u64>,
    context: &Context,
) -> Result<PromotionStatus, Failure> {
    let wait = index.filter(|i| *i > 0).map(|i| format!("?wait_index={i}")).unwrap_or_default();
    context.client.get(&format!("/v1/promotions/{id}{wait}")).await
}

/// Reads a promotion after a committed change. If no node is reachable, reports that the change was committed and
/// returns `None`.
pub async fn fetch_after_commit(
    id: PromotionId,
    index: u64,
    context: &mut Context,
) -> Result<Option<PromotionStatus>, Failure> {
    match fetch(id, Some(index), context).await {
        Ok(status) => Ok(Some(status)),
        Err(Failure::Unreachable { tried, .. }) => {
            context.screen.print_stderr(format_args!(
                "{id} was committed at index {index} but could not be read back\n\x20  check:   cryptorun \
                 replication history {id}"
            ));
            for one in tried {
                context.screen.print_stderr(format_args!("  {}: {}", one.endpoint, one.cause));
            }
            Ok(None)
        }
        Err(failure) => Err(failure),
    }
}

/// Returns a promotion's summary and state, with the approval command if it is waiting.
pub fn headline(status: &PromotionStatus) -> String {
    let p = &status.promotion;
    let mut text = format!("{} {} {} → {}\n{}", p.kind, p.scope, p.from, p.to, render::state(p));
    if p.state == State::Waiting {
        text.push_str(&format!("\n   approve with:  {}", render::approve_line(status)));
    }
    text
}

/// Prints the promotion's current state, then follows it until it ends.
pub async fn follow_until_ended(
    id: PromotionId,
    first: PromotionStatus,
    timeout: Option<Duration>,
    context: &mut Context,
) -> CommandResult {
    if first.promotion.is_open() {
        context.screen.print_stderr(headline(&first));
    }
    let bar = spinner(context);
    let deadline = async {
        match timeout {
            Some(span) => tokio::time::sleep(span).await,
            None => std::future::pending().await,
        }
    };
    let ended = tokio::select! {
        ended = watch(id, first, context, bar.as_ref()) => Some(ended?),
        () = deadline => None,
        _ = tokio::signal::ctrl_c() => None,
    };
    if let Some(bar) = &bar {
        bar.finish_and_clear();
    }
    let Some(status) = ended else {
        context.screen.print_stderr(format_args!(
            "{id} continues in the background\n\x20  check:   cryptorun replication history \
             {id}\n\x20  cancel:  cryptorun replication cancel {id}"
        ));
        return Ok(Exit::Pending);
    };
    context.show(&status, |status, _| render::state(&status.promotion) + "\n")?;
    Ok(Exit::of(&status.promotion.state))
}

/// Returns a spinner if stderr is a terminal.
pub fn spinner(context: &Context) -> Option<ProgressBar> {
    context.screen.terminal.stderr_terminal.then(|| {
        let bar = ProgressBar::new_spinner();
        bar.enable_steady_tick(Duration::from_millis(120));
        bar
    })
}

async fn watch(
    id: PromotionId,
    first: PromotionStatus,
    context: &mut Context,
    bar: Option<&ProgressBar>,
) -> Result<PromotionStatus, Failure> {
    let mut printed = PrintedProgress::default();
    let mut status = first;
    loop {
        for line in printed.new_lines(&status.promotion) {
            match bar {
                Some(bar) => bar.suspend(|| context.screen.print_stderr(&line)),
                None => context.screen.print_stderr(&line),
            }
        }
        if let Some(bar) = bar {
            bar.set_message(escape_hidden(&render::state(&status.promotion)).into_owned());
        }
        if !status.promotion.is_open() {
            return Ok(status);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        status = match fetch(id, None, context).await {
            Ok(status) => status,
            // Keep polling through a leader change; the promotion continues regardless.
            Err(Failure::Unreachable { .. }) => status,
            Err(failure) => return Err(failure),
        };
    }
}

/// The approvals and steps that have already been printed.
#[derive(Default)]
struct PrintedProgress {
    approvals: Vec<String>,
    steps: usize,
}

impl PrintedProgress {
    fn new_lines(&mut self, p: &Promotion) -> Vec<String> {
        let mut lines = Vec::new();
        for (who, approval) in p.approvals.iter() {
            let who = who.to_string();
            if !self.approvals.contains(&who) {
                lines.push(format!("…  {who} {}", approval.at.wall));
                self.approvals.push(who);
            }
        }
        let over = |state: &StepState| !matches!(state, StepState::Pending | StepState::Started);
        while let Some(record) = p.steps.get(self.steps).filter(|r| over(&r.state)) {
            lines.push(render::step(record));
            self.steps += 1;
        }
        lines
    }
}
