//! Kills a whole region and keeps it down. The controller requests a failover, which two users approve early or late.
//!
//! Once the failure detection time has passed, the `explain` endpoint is polled every second, and must suggest a
//! command that the operator may run. While the cluster is still recording the loss, `explain` may instead say when a
//! command will be allowed.
//!
//! Without `--real-times`, the limits are scaled down with the detection time, so that a late approval still comes
//! after the `emergency_age` limit, as an approval after six minutes does with real times.

use crate::Arguments;
use crate::judge::run_case;
use crate::verdict::{check, check_ok, note, ok_or_fail};
use crate::world::{LabConfig, World, is_done};
use cryptorun_core::model::promotion::State;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::demo::stages::{holder_of, summarize_status, warm_scope};
use cryptorun_lab::probe::{OrFail, Result, now, since, sleep_until_elapsed, wait_for};
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::BootTime;
use std::cell::Cell;

const LOST_REGION: &str = REGIONS[0];
const MAX_FAILOVER_TIME: Millis = Millis::secs(10);
/// The time allowed from the detection of the loss until `explain` suggests a command. It allows for one health report
/// and one polling interval.
const MAX_EXPLAIN_DELAY: Millis = Millis::secs(3);

pub async fn run(arguments: &Arguments) -> Result {
    let seconds: &[u64] = match (arguments.real_times, arguments.quick) {
        (true, _) => &[0, 120, 180, 360],
        (false, true) => &[0, 10, 40],
        (false, false) => &[0, 20, 40, 90],
    };
    let config = match arguments.real_times {
        true => LabConfig::default(),
        false => LabConfig {
            limits: &[("emergency_age", "30s"), ("behind_max", "10s")],
            ..LabConfig::default()
        },
    };
    for seconds in seconds {
        let name = match seconds {
            0 => "region-lost approved-at-once".to_owned(),
            late => format!("region-lost approved-after-{late}s"),
        };
        let delay = Millis::secs(*seconds);
        let act = async |world: &World| run_in_lab(world, delay).await;
        run_case(&config, &name, arguments, act).await?;
    }
    Ok(())
}

async fn run_in_lab(world: &World, delay: Millis) -> Result {
    let before = world.baseline().await?;
    let lost_at = now();
    world.kill_and_keep_down(LOST_REGION, KillSignal::Kill)?;
    let finished = Cell::new(false);
    let (explained, moved) = tokio::join!(poll_explain(world, lost_at, &finished), async {
        let moved = approve_failover(world, lost_at, delay).await;
        finished.set(true);
        moved
    });
    let detection = world.options.detection_time();
    let text = match explained.first_command_after {
        Some(first) => format!(
            "first after {first}, then {} of {} polls; polls without a command: {}",
            explained.polls_with_command,
            explained.polls,
            if explained.polls_without_command.is_empty() {
                "none".into()
            } else {
                explained.polls_without_command.join("; ")
            },
        ),
        None => format!(
            "the scope moved before explain named a command, after {} polls",
            explained.polls
        ),
    };
    // The approvers may start the failover before `explain` has suggested a command in any poll. In that case, use the
    // time when the failover was first seen running.
    let first = explained.first_command_after.or(explained.running_after);
    // Compare whole seconds, because each poll starts just after a whole second.
    let timely =
        first.is_some_and(|first| first.0 / 1000 <= (detection.0 + MAX_EXPLAIN_DELAY.0) / 1000);
    let holds = timely && explained.polls_without_command.is_empty();
    check("explain names an allowed command once the loss is detected", holds, text);
    moved?;

    world.heal()?;
    check_ok("the lost region catches up within 60 s", world.wait_for_recovery(before).await);
    Ok(())
}

async fn approve_failover(world: &World, lost_at: BootTime, delay: Millis) -> Result {
    let timeout = Millis(world.options.detection_time().0 + 60_000);
    let request = world.wait_for_request(timeout, |it| it.scope == warm_scope()).await;
    let request =
        ok_or_fail("the controller requests a failover", request).or_fail("nothing to approve")?;
    let (mut id, mut to) = (request.id, request.to.to_string());
    let text = format!("{id} {} to {to} after {}", request.kind, since(lost_at));
    check("the controller requests a failover", true, text);
    world.approve(&world.users.ben, id).await?;
    sleep_until_elapsed(lost_at, delay).await;
    // If the cluster's state has changed meanwhile, the controller has replaced its first request with a new one, which
    // has no approvals yet.
    let all = world.promotions().await?.into_iter();
    let waiting = all.filter(|it| it.state == State::Waiting && it.scope == warm_scope());
    if let Some(other) = waiting.max_by_key(|it| it.id)
        && other.id != id
    {
        (id, to) = (other.id, other.to.to_string());
        note(format!("now {id} {} to {to}", other.kind));
    }
    if !world.promotion(id).await?.approvals.contains_key(&"ben".into()) {
        note("the first approval has to be given again");
        world.approve(&world.users.ben, id).await?;
    }
    let second = now();
    let output = world.approve(&world.users.eve, id).await?;
    note(format!("second approval {} after the loss: exit {}", since(lost_at), output.code));
    let holder = wait_for("a new holder", Millis::secs(60), async || {
        let status = world.ana().status().await?;
        let holder = holder_of(&status, &warm_scope()).filter(|holder| *holder != LOST_REGION);
        holder.map(str::to_owned).or_fail(format!("{}; {output}", summarize_status(&status)))
    })
    .await;
    if let Some(holder) = ok_or_fail("the scope moves within 10 s of the second approval", holder) {
        let took = since(second);
        let holds = took <= MAX_FAILOVER_TIME && holder == to;
        let text = format!("{holder} holds the scope {took} after the second approval");
        check("the scope moves within 10 s of the second approval", holds, text);
    }
    let p = world.wait_for_promotion_end(id, Millis::secs(120)).await?;
    let text = format!("{id} {} {:?}, loss {}", p.kind, p.state, p.loss);
    check("the promotion completes", is_done(&p), text);
    Ok(())
}

#[derive(Default)]
struct ExplainSamples {
    /// The time from the loss of the region until `explain` first suggested a command.
    first_command_after: Option<Millis>,
    /// The time from the loss of the region until a promotion was first seen running or finished.
    running_after: Option<Millis>,
    polls: u32,
    polls_with_command: u32,
    /// A description of each poll in which `explain` should have suggested a command but did not.
    polls_without_command: Vec<String>,
}

/// Calls `explain` every second for both surviving regions, until `finished` is set.
async fn poll_explain(world: &World, lost_at: BootTime, finished: &Cell<bool>) -> ExplainSamples {
    let mut found = ExplainSamples::default();
    for second in 1.. {
        sleep_until_elapsed(lost_at, Millis::secs(second)).await;
        // Check for a running promotion before calling `explain`, because the promotion may finish during the call.
        if finished.get() || is_promotion_running(world).await {
            // A failover may begin and end between two polls.
            found.running_after = found.running_after.or(Some(since(lost_at)));
            if finished.get() {
                break;
            }
            continue; // The failover is approved and running.
        }
        let at = since(lost_at);
        if at < world.options.detection_time() {
            continue; // Skip polls before the loss is detected, because `explain` may suggest a switchover until the lease expires.
        }
        let mut reasons = Vec::new();
        let (mut named, mut opens) = (false, false);
        for to in &REGIONS[1..] {
            match world.ana().explain("warm", to).await {
                Ok(explained) => match (explained.command, explained.opens_in) {
                    (Some(_), _) => named = true,
                    (None, Some(_)) => opens = true,
                    (None, None) => reasons.push(format!("{to}: {:?}", explained.decision.choice)),
                },
                Err(error) => reasons.push(format!("{to}: {error}")),
            }
        }
        if !named && (is_promotion_running(world).await || finished.get()) {
            continue;
        }
        found.polls += 1;
        if named {
            found.first_command_after = found.first_command_after.or(Some(at));
            found.polls_with_command += 1;
        } else if found.first_command_after.is_some() || !opens {
            found.polls_without_command.push(format!("at {at} {}", reasons.join(", ")));
        }
    }
    found
}

async fn is_promotion_running(world: &World) -> bool {
    let all = world.try_promotions().await.unwrap_or_default();
    all.iter().any(|p| p.scope == warm_scope() && p.state == State::Running)
}
