//! The stages of the demo scenario. Each one polls the cluster, as an operator would, for the expected state.

use super::layout::{DemoOptions, Lab, REGIONS};
use super::operator::{CommandOutput, Operator};
use super::proof::{self, TokensAroundCut};
use super::report::{Invariant, StagePrinter};
use super::{DemoError, signing, tiers};
use crate::probe::{OrFail, ProbeError, Result, ensure, fail, now, poll, sleep_until_elapsed};
use crate::protocol::{Direction, LinkCommand};
use cryptorun_core::machine::diagnose::Class;
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{Kind, Promotion, PromotionId, PromotionOutcome, State};
use cryptorun_core::model::report::FeedState;
use cryptorun_core::model::scope::{Phase, ScopeId, SinkRole, Tier};
use cryptorun_core::model::slo::Level;
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Fate, PromotionStatus, ScopeStatus, Status};
use cryptorun_platform::clock::{Clock, SystemClock};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The CLI's exit code when no node responded. The command is safe to retry (see `docs/cli.md`).
const EXIT_UNREACHABLE: i32 = 4;

/// How long the demo waits for latencies to meet their targets.
const LATENCY_TARGET_TIMEOUT: Duration = Duration::from_secs(20);
/// The two busy pairs each have a trade within this time after the feeds go live.
const FIRST_TRADES_WITHIN: Duration = Duration::from_secs(1);

/// One row of `cryptorun slo -o json`.
#[derive(Deserialize)]
struct ServiceLevel {
    tier: String,
    what: String,
    /// `None` if the service level is not measured.
    level: Option<Level>,
    /// The current value, if the service level is a latency.
    now_ms: Option<u64>,
    target: String,
}

impl ServiceLevel {
    fn is_met(&self) -> bool {
        self.level == Some(Level::Ok)
    }
}

impl fmt::Display for ServiceLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = self.level.map_or("not measured".to_owned(), |level| level.to_string());
        let now = self.now_ms.map_or(level, |ms| Millis(ms).to_string());
        write!(f, "{} {} is {now}, target {}", self.tier, self.what, self.target)
    }
}

/// Runs the scenario and writes the report.
pub async fn run(lab: &Lab, options: &DemoOptions) -> Result<(), DemoError> {
    let rtt: Vec<u128> = options.links().0.iter().map(Duration::as_millis).collect();
    let profile = options.profile_name().to_owned();
    let mut printer = StagePrinter::new(options.json, profile.clone(), rtt.clone());
    let rtt: Vec<String> = rtt.iter().map(ToString::to_string).collect();
    printer.headline(&format!(
        "cryptorun demo · 3 regions, 3 control nodes, 3 workers, {} · RTT {} ms · profile {profile}{} · \
         data in {}",
        match options.use_live_venue {
            true => "Kraken".to_owned(),
            false => format!("{} pairs at 4 simulated venues", options.pairs),
        },
        rtt.join("/"),
        if options.fast { " (short detection times)" } else { "" },
        lab.folder.display()
    ));
    let started = now();
    let mut scenario = Scenario::new(lab, options, &mut printer)?;
    scenario.set_up().await?;
    if !options.setup_only {
        scenario.feed_cut().await?;
        scenario.files_lost().await?;
        scenario.switchover().await?;
        let lost_at = SystemClock.wall();
        scenario.region_lost().await?;
        scenario.automatic_failover(lost_at).await?;
        scenario.resume_old_primary().await?;
        let cut = scenario.link_cut().await?;
        let invariants = scenario.check_final_invariants(cut).await?;
        report_invariants(&mut printer, invariants);
    }
    printer.report.took_ms = (now() - started).as_millis();
    printer.finish(&lab.folder)?;
    let checked = printer.report.invariants.len();
    match checked - printer.report.invariants_held {
        0 => Ok(()),
        broken => Err(DemoError::InvariantsViolated { broken, checked }),
    }
}

/// Runs only the setup stages: starts all processes and waits until every sink is caught up. Returns the users'
/// clients.
pub async fn bring_up(lab: &Lab, options: &DemoOptions) -> Result<DemoUsers, DemoError> {
    let printer = &mut StagePrinter::new(true, String::new(), Vec::new());
    let mut scenario = Scenario::new(lab, options, printer)?;
    scenario.set_up().await?;
    Ok(scenario.users)
}

fn report_invariants(printer: &mut StagePrinter, invariants: Vec<Invariant>) {
    let held = invariants.iter().filter(|i| i.holds).count();
    printer.headline("");
    for invariant in &invariants {
        let mark = if invariant.holds { "holds" } else { "BROKEN" };
        printer.headline(&format!("   {mark:<6} {:<38} {}", invariant.name, invariant.evidence));
    }
    printer.report.invariants_held = held;
    printer.report.invariants = invariants;
}

pub struct DemoUsers {
    pub ana: Operator,
    pub ben: Operator,
    pub eve: Operator,
}

impl DemoUsers {
    fn of(lab: &Lab) -> Result<Self, DemoError> {
        Ok(Self {
            ana: Operator::new(lab, "ana")?,
            ben: Operator::new(lab, "ben")?,
            eve: Operator::new(lab, "eve")?,
        })
    }
}

pub(super) struct Scenario<'a> {
    pub(super) lab: &'a Lab,
    pub(super) options: &'a DemoOptions,
    pub(super) users: DemoUsers,
    pub(super) printer: &'a mut StagePrinter,
    /// The hash of the roster's first entry, as noted during setup.
    roster: Option<Hash>,
}

/// Returns `warm/global`, the scope that the scenario moves between regions.
pub fn warm_scope() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

pub fn scope_of<'a>(status: &'a Status, id: &ScopeId) -> Option<&'a ScopeStatus> {
    status.scopes.iter().find(|scope| scope.scope == *id)
}

/// Returns the region that holds a scope's lease.
pub fn holder_of<'a>(status: &'a Status, id: &ScopeId) -> Option<&'a str> {
    scope_of(status, id)?.holder.as_ref().map(|holder| holder.as_str())
}

/// Returns whether every data scope is active with a holder, and all its sinks have data and meet their lag target.
pub fn is_in_sync(status: &Status) -> bool {
    let is_caught_up = !status.scopes.is_empty()
        && status.scopes.iter().filter(|it| !it.scope.is_application()).all(|scope| {
            scope.phase == Phase::Active
                && scope.holder.is_some()
                && scope.regions.values().all(|sink| {
                    sink.level == Level::Ok
                        && sink.age.is_some()
                        && matches!(sink.role, SinkRole::Primary | SinkRole::Replica)
                })
                && scope.unsealed.is_empty()
        });
    is_caught_up
        && scope_of(status, &warm_scope()).is_some_and(|scope| scope.regions.len() == REGIONS.len())
}

impl<'a> Scenario<'a> {
    fn new(
        lab: &'a Lab,
        options: &'a DemoOptions,
        printer: &'a mut StagePrinter,
    ) -> Result<Self, DemoError> {
        Ok(Self { lab, options, users: DemoUsers::of(lab)?, printer, roster: None })
    }

    async fn set_up(&mut self) -> Result<(), DemoError> {
        self.report_certificates();
        self.start_control_plane().await?;
        self.wait_for_feeds().await?;
        self.wait_for_replication().await
    }

    /// Polls until `check` succeeds. On timeout, the error includes the last failure of `check`.
    pub(super) async fn poll_until<T>(
        &self,
        stage: &'static str,
        what: &str,
        within: Millis,
        mut check: impl AsyncFnMut(&Operator) -> Result<T>,
    ) -> Result<T, DemoError> {
        let result = poll(within, async || check(&self.users.ana).await).await;
        result.map_err(|last| DemoError::TimedOut {
            stage,
            what: what.to_owned(),
            within,
            seen: last.to_string(),
        })
    }

    fn report_certificates(&mut self) {
        let count = self.lab.certificate_count;
        let line = format!("demo CA and {count} leaf certificates");
        self.printer.stage("certificates", vec![line], &[("leaves", json!(count))]);
    }

    async fn start_control_plane(&mut self) -> Result<(), DemoError> {
        const STAGE: &str = "control plane";
        self.lab.start("node").await?;
        self.lab.start("venue").await?;

        self.lab.start("worker").await?; // Workers start before `cluster init`,  as in the manual.
        let started = now();
        let config = self.lab.folder.join("cluster.yaml").display().to_string();
        let init = ["cluster", "init", "--expect", "3", "--config", &config];
        let init_output =
            self.poll_until(STAGE, "a node that answers", Millis::secs(30), async |ana| {
                let output = ana.run_cli(&init).await.map_err(ProbeError::new)?;
                ensure(output.code != EXIT_UNREACHABLE, &output.stderr).map(|()| output)
            });
        let init_output = init_output.await?;
        // An attempt that lost its connection may have initialized the cluster, so that the next one is refused.
        if init_output.code != 0 {
            let is_initialized =
                poll(Millis::secs(10), async || Ok(self.users.ana.status().await?));
            is_initialized.await.map_err(|_| stage_error(STAGE, &init_output))?;
        }
        let init_duration = now() - started;
        let status = self
            .poll_until(STAGE, "a leader with three voters", Millis::secs(30), async |ana| {
                let status = ana.status().await?;
                let is_ready = status.at.leader.is_some() && status.at.voters_up == 3;
                is_ready.then_some(status).or_fail("nothing")
            })
            .await?;
        let leader = status.at.leader.map_or(String::new(), |leader| leader.to_string());
        let line = format!(
            "{leader} leads, {} of {} voters, initialized in {} ms",
            status.at.voters_up,
            status.at.voters,
            init_duration.as_millis()
        );
        let mut lines = vec![line];
        if self.options.signed_approvals {
            let enrolled =
                signing::enroll_users(self.lab, &self.users, status.at.voters as usize).await;
            let hash = enrolled.map_err(|what| stage_error(STAGE, what))?;
            lines.push(format!("roster {} has the keys of ana, ben and eve", hash.short()));
            self.roster = Some(hash);
        }
        let measured =
            [("founded_ms", json!(init_duration.as_millis())), ("leader", json!(leader))];
        self.printer.stage(STAGE, lines, &measured);
        Ok(())
    }

    async fn wait_for_feeds(&mut self) -> Result<(), DemoError> {
        const STAGE: &str = "feeds";
        let feeds = async |ana: &Operator| -> Result<(Vec<String>, FeedState)> {
            let regions = ana.regions().await?;
            let reports = regions.iter().filter_map(|region| region.report.as_ref());
            let feeds: Vec<_> = reports.map(|report| &report.feeds).collect();
            let is_live = |feeds: &&BTreeMap<String, FeedState>| {
                !feeds.is_empty() && feeds.values().all(|feed| feed.live && feed.frames > 0)
            };
            let live = feeds.iter().copied().filter(is_live).count();
            ensure(live == 3, format!("{live} of 3 regions report live feeds"))?;
            let all = || feeds.iter().flat_map(|feeds| feeds.values());
            let total = FeedState {
                frames: all().map(|feed| feed.frames).sum(),
                trades: all().map(|feed| feed.trades).sum(),
                bad_checksums: all().map(|feed| feed.bad_checksums).sum(),
                live: feeds.iter().all(|feeds| feeds.values().any(|feed| feed.trades > 0)),
                ..FeedState::default()
            };
            Ok((feeds[0].keys().cloned().collect(), total))
        };
        self.poll_until(STAGE, "three live feeds", Millis::secs(60), feeds).await?;
        let totals =
            self.poll_until(STAGE, "trades in every region", Millis::secs(60), async |ana| {
                Some(feeds(ana).await?).filter(|(_, total)| total.live).or_fail("nothing")
            });
        let (venues, FeedState { frames, trades, bad_checksums: bad, .. }) = totals.await?;
        let line = format!(
            "{} in 3 regions: {frames} frames and {trades} trades so far, {bad} bad checksums",
            venues.join(", ")
        );
        let measured = [("frames", json!(frames)), ("trades", json!(trades)), ("bad", json!(bad))];
        self.printer.stage(STAGE, vec![line], &measured);
        Ok(())
    }

    async fn wait_for_replication(&mut self) -> Result<(), DemoError> {
        const STAGE: &str = "replication";
        // Wait for candles that are newer than the first trades. The holder writes its first batch at once, possibly
        // before most pairs have traded.
        let live_since = now() + FIRST_TRADES_WITHIN;
        self.poll_until(STAGE, "candles of the live feeds", Millis::secs(90), async |ana| {
            let (asked, status) = (now(), ana.status().await?);
            let is_newer = |age: Millis| live_since + age.to_duration() < asked;
            let has_candles = scope_of(&status, &warm_scope())
                .is_some_and(|scope| scope.regions.values().all(|it| it.age.is_some_and(is_newer)));
            ensure(has_candles, summarize_status(&status))
        })
        .await?;
        let status = self.wait_until_in_sync(STAGE, Millis::secs(90)).await?;
        let sinks = scope_of(&status, &warm_scope()).into_iter().flat_map(|scope| &scope.regions);
        let ages: Vec<String> = sinks
            .map(|(region, sink)| match sink.age {
                Some(age) => format!("{region} {age}"),
                None => format!("{region} ?"),
            })
            .collect();
        let mut lines = vec![format!("warm {}", ages.join(" · "))];
        let mut missed = Vec::new();
        // Skip the service levels with the default timers, because the cold tier's level is first measured after a
        // table commit, which takes three minutes.
        if self.options.cold_tables && !self.options.shipped_timers {
            let levels = self.service_levels(STAGE).await?;
            missed = levels.iter().filter(|it| !it.is_met()).map(ServiceLevel::to_string).collect();
            let (met, all) = (levels.len() - missed.len(), levels.len());
            lines.push(format!("{met} of {all} service levels of three tiers without a warning"));
            lines.extend(
                missed.iter().map(|it| format!("latency target missed on this machine: {it}")),
            );
        }
        self.printer.stage(STAGE, lines, &[("missed_targets", json!(missed))]);
        Ok(())
    }

    /// Waits until every service level is met, and returns the levels. After a timeout, a latency above its target is
    /// accepted and returned too, because the cause may be an overloaded machine.
    async fn service_levels(&self, stage: &'static str) -> Result<Vec<ServiceLevel>, DemoError> {
        let started = now();
        self.poll_until(stage, "every service level", Millis::mins(2), async |ana| {
            let output = ana.run_cli(&["slo", "-o", "json"]).await.map_err(ProbeError::new)?;
            let levels: Vec<ServiceLevel> = serde_json::from_str(&output.stdout)
                .map_err(|_| ProbeError::new(&output.stderr))?;
            let accepts_latency = now() - started > LATENCY_TARGET_TIMEOUT;
            let blocks =
                |it: &&ServiceLevel| !(it.is_met() || accepts_latency && it.now_ms.is_some());
            match levels.iter().find(blocks) {
                None => Ok(levels),
                Some(missed) => fail(missed),
            }
        })
        .await
    }

    async fn wait_until_in_sync(
        &self,
        stage: &'static str,
        timeout: Millis,
    ) -> Result<Status, DemoError> {
        self.poll_until(stage, "every sink to catch up", timeout, async |ana| {
            let status = ana.status().await?;
            if is_in_sync(&status) { Ok(status) } else { fail(summarize_status(&status)) }
        })
        .await
    }

    async fn switchover(&mut self) -> Result<(), DemoError> {
        const STAGE: &str = "switchover";
        let name = self.request_switchover(STAGE, "warm").await?;
        let mut lines =
            vec![format!("{name} warm us-east-1 → us-west-2, asked by ana, approved by ben")];
        if self.roster.is_some() {
            lines.extend(self.show_signing(name).await.map_err(|what| stage_error(STAGE, what))?);
        }
        let (done, took) = self.approve_as_ben(STAGE, name).await?;
        let cold = self.request_switchover(STAGE, "cold").await?;
        self.approve_as_ben(STAGE, cold).await?;
        let pause = done.promotion.measured.write_pause_ms;
        let epochs = self.epoch_transition().await?;
        lines.push(format!(
            "write pause {} · lost {} · epoch {epochs}",
            pause.map_or("unknown".to_owned(), |ms| Millis(ms).to_string()),
            done.promotion.loss.rows
        ));
        lines.push(format!("{cold} cold follows in the same way"));
        self.printer.stage(
            STAGE,
            lines,
            &[
                ("write_pause_ms", json!(pause)),
                ("move_ms", json!(done.promotion.measured.move_ms)),
                ("approve_to_done_ms", json!(took.as_millis())),
                ("lost_rows", json!(done.promotion.measured.lost_rows)),
            ],
        );
        self.wait_until_in_sync(STAGE, Millis::secs(60)).await?;
        Ok(())
    }

    /// Tries to forge the approval of a waiting promotion. Returns lines that show its statement and the refusal.
    async fn show_signing(&self, id: PromotionId) -> Result<[String; 2]> {
        let request = ProposalId::Promotion(id);
        let statement = self.users.ben.statement(request).await?;
        let refusal = signing::forge_approval(self.lab, request).await?;
        Ok([
            format!("both sign \"{}\"", signing::summarize_statement(&statement)),
            format!("a new certificate in ben's name is refused: {refusal}"),
        ])
    }

    /// Requests a switchover to us-west-2 as ana.
    async fn request_switchover(
        &self,
        stage: &'static str,
        tier: &str,
    ) -> Result<PromotionId, DemoError> {
        let ana = &self.users.ana;
        let verb = ["replication", "switchover", "--tier", tier, "--to", "us-west-2"];
        expect_code(stage, &ana.run_cli(&verb).await?, 0)?;
        let execute = [&verb[..], &["--execute", "--reason", "kernel update"]].concat();
        expect_code(stage, &ana.run_cli(&execute).await?, 6)?;
        Ok(self.wait_for_request(stage).await?.promotion.id)
    }

    /// Approves a promotion as ben. Returns the finished promotion and the time since the approval.
    async fn approve_as_ben(
        &self,
        stage: &'static str,
        id: PromotionId,
    ) -> Result<(PromotionStatus, Duration), DemoError> {
        let (name, approved_at) = (id.to_string(), now());
        let approve = ["replication", "approve", &name, "--yes", "--reason", "looked at the plan"];
        expect_approved(stage, &self.users.ben.run_cli(&approve).await?)?;
        let done = self.wait_until_done(stage, id, Millis::secs(60)).await?;
        Ok((done, now() - approved_at))
    }

    /// Checks that the cold scope, which is in mode `auto`, fails over from the lost region without an operator.
    async fn automatic_failover(&mut self, lost_at: WallTime) -> Result<(), DemoError> {
        const STAGE: &str = "auto failover";
        let is_wanted = |it: &PromotionStatus| {
            it.promotion.scope.tier == Tier::Cold && it.promotion.kind == Kind::Failover
        };
        let opened = self
            .poll_until(STAGE, "a failover of cold/global", Millis::secs(60), async |ana| {
                ana.promotions().await?.into_iter().find(is_wanted).or_fail("nothing")
            })
            .await?;
        let done = self.wait_until_done(STAGE, opened.promotion.id, Millis::mins(3)).await?;
        let Promotion { id, to, approvals, steps, loss, .. } = &done.promotion;
        let activated = steps.iter().find(|it| it.step == Step::Activate).and_then(|it| it.ended);
        let took = activated.map(|at| at.wall.since(lost_at)).unwrap_or_default();
        let line = format!(
            "{id} cold (mode auto) → {to}, writing {took} after the loss · {} approvals · loss {loss}",
            approvals.len()
        );
        self.printer.stage(STAGE, vec![line], &[("loss_to_writing_ms", json!(took.0))]);
        Ok(())
    }

    async fn region_lost(&mut self) -> Result<(), DemoError> {
        const STAGE: &str = "region lost";
        let lost = now();
        self.lab.supervisor.freeze("us-west-2")?;
        self.printer.print_waiting("us-west-2 frozen; waiting for the detection time");
        let detection = Millis(self.options.detection_time().0 + 60_000);
        let asked = self
            .poll_until(STAGE, "a request of the controller", detection, async |ana| {
                let found = ana.promotions().await?.into_iter().find(|p| {
                    p.promotion.state == State::Waiting && p.promotion.scope == warm_scope()
                });
                match found {
                    Some(found) => Ok(found),
                    None => fail(summarize_status(&ana.status().await?)),
                }
            })
            .await?;
        let diagnosed = now() - lost;
        let promotion = asked.promotion;
        let (id, to) = (promotion.id.to_string(), promotion.to.to_string());
        let notified = self
            .poll_until(STAGE, "a call to the pager", Millis::secs(15), async |ana| {
                let all = ana.promotions().await?;
                let asked = all.into_iter().find(|p| p.promotion.id == promotion.id);
                let taken = asked.and_then(|p| p.rung.into_iter().find(|r| r.failed.is_none()));
                taken.or_fail("no notification was sent yet")
            })
            .await?;
        let notified = notified.at.wall.since(promotion.opened.wall);
        let explained =
            self.users.ana.explain("warm", &to).await.map_err(|what| stage_error(STAGE, what))?;
        if explained.command.is_none() {
            return Err(stage_error(STAGE, "explain names no allowed verb"));
        }
        let approve = ["replication", "approve", &id, "--yes", "--reason", "us-west-2 is gone"];
        let output = self.users.ben.run_cli(&approve).await?;
        expect_code(STAGE, &output, 6)?;
        let second = now();
        expect_approved(STAGE, &self.users.eve.run_cli(&approve).await?)?;
        self.poll_until(STAGE, "a new holder", Millis::secs(60), async |ana| {
            let status = ana.status().await?;
            ensure(
                holder_of(&status, &warm_scope()) == Some(to.as_str()),
                summarize_status(&status),
            )
        })
        .await?;
        let moved = now() - second;
        let done = self.wait_until_done(STAGE, promotion.id, Millis::mins(3)).await?;
        let epochs = self.epoch_transition().await?;
        self.printer.stage(
            STAGE,
            vec![
                format!(
                    "us-west-2 frozen … diagnosed after {} s · {id} opened by the controller · pager \
                     notified {notified} later · ben approves: 1 more approval needed",
                    diagnosed.as_secs()
                ),
                format!(
                    "eve approves · warm → {to} in {:.1} s · epoch {epochs} · loss {}",
                    moved.as_secs_f64(),
                    done.promotion.loss
                ),
            ],
            &[
                ("diagnosed_ms", json!(diagnosed.as_millis())),
                ("rung_after_ms", json!(notified.0)),
                ("second_approval_to_holder_ms", json!(moved.as_millis())),
                ("loss_rows", json!(done.promotion.loss.rows)),
            ],
        );
        Ok(())
    }

    async fn resume_old_primary(&mut self) -> Result<(), DemoError> {
        const STAGE: &str = "old primary back";
        self.lab.supervisor.thaw("us-west-2")?;
        let feed = ScopeId::new(Tier::Hot, "us-west-2");
        self.poll_until(STAGE, "the return of hot/us-west-2", Millis::mins(3), async |ana| {
            let status = ana.status().await?;
            let is_home = holder_of(&status, &feed) == Some("us-west-2");
            ensure(is_home && status.open.is_empty(), status.todo.join("; "))
        })
        .await?;
        self.wait_until_in_sync(STAGE, Millis::secs(90)).await?;
        let worker = self.lab.site("us-west-2").map(|site| site.worker_api.to_string());
        let journal = self
            .poll_until(STAGE, "its journal", Millis::secs(20), async |ana| {
                Ok(ana.journal(worker.as_deref().unwrap_or_default(), &warm_scope()).await?)
            })
            .await?;
        let rows = |fate: Fate| -> u64 {
            journal.ranges.iter().filter(|range| range.fate == fate).map(|range| range.rows).sum()
        };
        let forks: Vec<String> = journal
            .forks
            .iter()
            .map(|fork| format!("{} ({} rows)", fork.name, fork.rows))
            .collect();
        let (fenced, forked) = (rows(Fate::Fenced), rows(Fate::Forked));
        self.printer.stage(
            STAGE,
            vec![format!(
                "thawed: follows again and serves its feed · {fenced} late writes fenced · {forked} rows forked · {}",
                match forks.is_empty() {
                    true => "no fork: it had stopped before it wrote".to_owned(),
                    false => format!("kept and listed: {}", forks.join(", ")),
                }
            )],
            &[
                ("fenced_rows", json!(fenced)),
                ("forked_rows", json!(forked)),
                ("forks", json!(forks)),
            ],
        );
        Ok(())
    }

    async fn link_cut(&mut self) -> Result<TokensAroundCut, DemoError> {
        const STAGE: &str = "link cut";
        let span = if self.options.fast { Millis::secs(8) } else { Millis::secs(40) };
        let (a, b) = (REGIONS[2], REGIONS[0]);
        let before = self.tokens().await?;
        let cut = LinkCommand::Cut { a: a.into(), b: Some(b.into()), direction: Direction::Both };
        self.lab.links.apply(&cut)?;
        let started = now();
        let diagnosis = self
            .poll_until(STAGE, "the diagnosis link_cut", Millis::secs(30), async |ana| {
                let status = ana.status().await?;
                // The two regions report at different times, and the cut appears one-way until both have reported.
                let found = status.diagnoses.iter().find(|diagnosis| match &diagnosis.class {
                    Class::LinkCut { a: one, b: other, .. } => {
                        let ends = [one.as_str(), other.as_str()];
                        ends.contains(&a) && ends.contains(&b)
                    }
                    _ => false,
                });
                found
                    .map(|diagnosis| diagnosis.class.to_string())
                    .or_fail(summarize_status(&status))
            })
            .await?;
        sleep_until_elapsed(started, span).await;
        let after = self.tokens().await?;
        let heal =
            LinkCommand::Heal { a: Some(a.into()), b: Some(b.into()), direction: Direction::Both };
        self.lab.links.apply(&heal)?;
        let healed = now();
        self.wait_until_in_sync(STAGE, Millis::secs(60)).await?;
        let caught_up_after = now() - healed;
        let still = if before == after { "no lease moved" } else { "A LEASE MOVED" };
        self.printer.stage(
            STAGE,
            vec![format!("{a} ⇹ {b} for {span}: {still} ({diagnosis})")],
            &[
                ("level_after_heal_ms", json!(caught_up_after.as_millis())),
                ("moved", json!(before != after)),
            ],
        );
        Ok((before, after))
    }

    async fn check_final_invariants(
        &mut self,
        cut: TokensAroundCut,
    ) -> Result<Vec<Invariant>, DemoError> {
        const STAGE: &str = "proof";
        let status = self.wait_until_in_sync(STAGE, Millis::secs(60)).await?;
        let evidence = proof::gather_invariant_inputs(self.lab, &self.users.ana, cut).await?;
        let mut invariants = proof::check_invariants(self.lab, &self.users.ana, &evidence).await;
        if let Some(hash) = self.roster {
            invariants.push(signing::signatures_verify(self.lab, &self.users.ana, hash).await);
        }
        let held = invariants.iter().filter(|i| i.holds).count();
        let end = scope_of(&status, &warm_scope()).map_or(String::new(), |scope| {
            let ends: Vec<u64> = scope.regions.values().map(|sink| sink.end.seq).collect();
            let newest = ends.iter().copied().max().unwrap_or(0);
            format!("e{}/{newest}", scope.token.epoch)
        });
        let line = format!("at {end} · invariants {held} of {} checked", invariants.len());
        let (stored, sent) = tiers::stored_and_sent_bytes(self.lab, &self.users.ana).await;
        let shared = format!(
            "trades shared between regions: {} kB sent beside {} kB of events",
            sent / 1000,
            stored / 1000
        );
        let measured =
            [("held", json!(held)), ("event_bytes", json!(stored)), ("sent_bytes", json!(sent))];
        self.printer.stage(STAGE, vec![line, shared], &measured);
        Ok(invariants)
    }

    async fn wait_for_request(&self, stage: &'static str) -> Result<PromotionStatus, DemoError> {
        self.poll_until(stage, "the request", Millis::secs(10), async |ana| {
            let mut all = ana.promotions().await?.into_iter();
            all.find(|p| p.promotion.state == State::Waiting).or_fail("nothing")
        })
        .await
    }

    /// Waits until a promotion ends, and fails unless it succeeded.
    async fn wait_until_done(
        &self,
        stage: &'static str,
        id: PromotionId,
        timeout: Millis,
    ) -> Result<PromotionStatus, DemoError> {
        let event = format!("{id} ending");
        let ended = self.poll_until(stage, &event, timeout, async |ana| {
            match ana.promotions().await?.into_iter().find(|p| p.promotion.id == id) {
                Some(p) if !p.promotion.is_open() => Ok(p),
                Some(p) => fail(format!("{id} at {:?}", p.promotion.current_step())),
                None => fail(format!("{id} is not there")),
            }
        });
        let ended = ended.await?;
        match &ended.promotion.state {
            State::Ended(PromotionOutcome::Done) => Ok(ended),
            other => Err(stage_error(stage, format!("{id} ended as {other:?}"))),
        }
    }

    async fn tokens(&self) -> Result<Vec<(ScopeId, Token)>, DemoError> {
        let status = self
            .poll_until("status", "an answer", Millis::secs(20), async |ana| {
                Ok(ana.status().await?)
            })
            .await?;
        Ok(status.scopes.iter().map(|scope| (scope.scope.clone(), scope.token)).collect())
    }

    async fn epoch_transition(&self) -> Result<String, DemoError> {
        let tokens = self.tokens().await?;
        let epoch = tokens.iter().find(|(id, _)| *id == warm_scope()).map_or(0, |(_, t)| t.epoch);
        Ok(format!("{} → {epoch}", epoch.saturating_sub(1)))
    }
}

/// Summarizes the scopes, sinks and diagnoses, for the error message of a timeout.
pub fn summarize_status(status: &Status) -> String {
    let describe = |scope: &ScopeStatus| {
        let sinks = scope.regions.iter().map(|(region, sink)| {
            let age = sink.age.map_or("no data".to_owned(), |age| age.to_string());
            format!("{region} {} {age} {}", sink.role, sink.level)
        });
        let sinks = sinks.collect::<Vec<_>>().join(", ");
        let holder = scope.holder.as_ref().map_or("nobody", |h| h.as_str());
        format!("{} {} held by {holder} [{sinks}]", scope.scope, scope.phase)
    };
    let scopes: Vec<String> = status.scopes.iter().map(describe).collect();
    let diagnoses: Vec<String> = status.diagnoses.iter().map(|d| d.class.to_string()).collect();
    format!("{}; diagnoses: {}", scopes.join("; "), diagnoses.join(", "))
}

pub(super) fn stage_error(stage: &'static str, what: impl fmt::Display) -> DemoError {
    DemoError::Stage { stage, what: what.to_string() }
}

fn expect_code(stage: &'static str, output: &CommandOutput, code: i32) -> Result<(), DemoError> {
    if output.code == code {
        return Ok(());
    }
    let what =
        format!("exit {} instead of {code}\n{}{}", output.code, output.stdout, output.stderr);
    Err(stage_error(stage, what))
}

/// Accepts an approval that completed its promotion (exit 0) or left it in progress (exit 6).
fn expect_approved(stage: &'static str, output: &CommandOutput) -> Result<(), DemoError> {
    if output.code == 6 { Ok(()) } else { expect_code(stage, output, 0) }
}
