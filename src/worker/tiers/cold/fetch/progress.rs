//! One running fetch: its next requests, its status, and what its responses have shown.
//!
//! Nothing here is durable. A new holder learns it again with a few requests.

use super::doubts::{Doubt, Doubts};
use super::needs::{COARSE, FINE, Need, Supply, base_interval, minutes, pages};
use super::ranks::{Rank, ScanNeeds};
use super::requests::{Response, Task, Work};
use super::survey::{END_OF_TIME, Survey};
use crate::ingest::history::{HistoryError, TradeWalk};
use crate::ingest::ids::MinuteSpan;
use crate::ingest::model::{IdRange, Source, VenueId};
use crate::ingest::series::SERIES_SPAN;
use crate::tiers::cold::parse_source;
use cryptorun_archive::fetch::{FetchKind, FetchPlan, FetchState, FetchStatus, Omission};
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::Minute;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::backoff::exponential_delay;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// The look-back reaches this much further than its setting, so that a return over its whole length has a reference
/// price.
const LOOKBACK_MARGIN: Millis = Millis::mins(120);
/// The longest span of a factor.
const FACTOR_SPAN: Millis = Millis::days(7);
/// How often the candles of a pair without any live trade are brought up to date. All such pairs share a batch.
const UNTRADED_REFRESH_MINUTES: u64 = 2;
/// The pages of one source and interval that one round may request.
const PAGES_PER_ROUND_MAX: usize = 32;

/// A request that the venue cannot serve is reported as an omission after this many attempts.
pub(super) const ATTEMPTS_MAX: u32 = 3;
pub(super) const RETRY_FIRST: Duration = Duration::from_secs(2);
const OUTAGE_RETRY_MAX: Duration = Duration::from_secs(60);
pub(super) const REFUSAL_RETRY_MAX: Duration = Duration::from_secs(3_600);
/// The number of distinct reasons in a report, which is stored with a table version.
const OMISSIONS_MAX: usize = 20;
/// The number of sources that an omission names.
const NAMED_SOURCES_MAX: usize = 5;

#[derive(Default)]
pub(super) struct Progress {
    /// Why the last round got no further.
    pub problem: Option<String>,
    /// The sources with fetched trades that contradict stored ones.
    pub conflicting: BTreeSet<String>,
    /// The minute before which the venue has listed no candle.
    listed_from: BTreeMap<Source, BTreeMap<Interval, Minute>>,
    /// The requests that have failed last time. The interval is `None` for trades.
    setbacks: BTreeMap<(Source, Option<Interval>), Setback>,
    doubts: BTreeMap<(Source, Interval), Doubts>,
    walks: BTreeMap<Source, TradeWalk>,
    /// When this holder began the remaining work, and the number of steps that were left.
    began: Option<(Instant, u64)>,
}

struct Setback {
    attempts: u32,
    retry_at: Instant,
    cause: Cause,
}

enum Cause {
    Outage,
    Refusal(String),
}

/// The remaining work of a fetch.
#[derive(Default)]
pub(super) struct Outlook {
    pub status: FetchStatus,
    /// The requests that may be sent now, each with its rank and its position among its source's pages.
    tasks: Vec<((Rank, usize), Task)>,
    /// The number of steps that wait for the end of a minute, and the longest of these waits.
    waiting: (u64, Millis),
    /// The sources and reasons that the omissions already count.
    omitted: BTreeSet<(String, String)>,
}

impl Progress {
    /// Derives the remaining work from the stored spans and ids.
    pub fn outlook(&mut self, plan: &FetchPlan, survey: &Survey) -> Outlook {
        let sources: Vec<Source> = match plan.kind {
            FetchKind::Lookback => survey.sources.current.iter().cloned().collect(),
            _ => plan.sources.iter().filter_map(|it| parse_source(it)).collect(),
        };
        let mut outlook = Outlook { status: super::status_of(plan), ..Outlook::default() };
        outlook.status.sources = sources.len() as u64;
        for source in &sources {
            let is_ready = match plan.kind {
                FetchKind::Lookback => self.add_lookback(source, plan, survey, &mut outlook),
                FetchKind::Candles => self.add_candles(source, plan, survey, &mut outlook),
                FetchKind::Trades => self.add_trades(source, plan, survey, &mut outlook),
            };
            outlook.status.sources_ready += u64::from(is_ready);
            if plan.since < survey.kept_from && plan.kind != FetchKind::Lookback {
                let reason = "the scope's `retention` keeps less history than was requested";
                outlook.omit(source, false, reason.to_owned());
            }
        }
        let status = &mut outlook.status;
        if status.steps_left == 0 {
            (status.state, self.began, self.problem) = (FetchState::Done, None, None);
        } else {
            let (since, steps) = self.began.get_or_insert((Instant::now(), status.steps_left));
            *steps = status.steps_left.max(*steps);
            let spent_ms = Millis::from(since.elapsed()).0;
            let (waiting, wait) = outlook.waiting;
            let left_ms = spent_ms.saturating_mul(status.steps_left - waiting);
            let estimate = left_ms.checked_div(*steps - status.steps_left);
            status.time_left = estimate.map(|ms| Millis(ms).max(wait));
            status.problem.clone_from(&self.problem);
        }
        outlook
    }

    /// Takes note of a response whose rows are stored.
    pub fn record(&mut self, task: Task, result: Result<Response, HistoryError>) {
        let key = (task.source.clone(), task.interval());
        let cause = match (task.work, result) {
            (Work::Trades { walk, .. }, Ok(_)) => {
                self.walks.insert(task.source, walk);
                None
            }
            (Work::Candles { interval, wanted }, Ok(response)) => {
                let from = response.listed_from.unwrap_or(Minute::ZERO);
                let known = self.listed_from.entry(task.source.clone()).or_default();
                let known = known.entry(interval).or_default();
                *known = from.max(*known);
                let unproven =
                    wanted.without(&response.covers).without(&minutes(Minute::ZERO..from));
                let doubts = self.doubts.entry((task.source, interval)).or_default();
                doubts.record(&wanted, unproven, response.unusable);
                None
            }
            (_, Err(error)) if error.is_temporary() => {
                self.problem = Some(format!("{}: {error}", task.source.venue));
                Some(Cause::Outage)
            }
            (_, Err(error)) => Some(Cause::Refusal(error.to_string())),
        };
        let before = self.setbacks.remove(&key);
        let Some(cause) = cause else { return };
        let is_outage = matches!(cause, Cause::Outage);
        let before = before.filter(|it| matches!(it.cause, Cause::Outage) == is_outage);
        let attempts = before.map_or(0, |it| it.attempts);
        let limit = if is_outage { OUTAGE_RETRY_MAX } else { REFUSAL_RETRY_MAX };
        let retry_at = Instant::now() + exponential_delay(RETRY_FIRST, attempts, limit);
        self.setbacks.insert(key, Setback { attempts: attempts + 1, retry_at, cause });
    }

    /// Forgets the sources that have left the scope, which bounds the look-back's memory.
    pub fn retain_sources(&mut self, keep: impl Fn(&Source) -> bool) {
        self.listed_from.retain(|source, _| keep(source));
        self.doubts.retain(|(source, _), _| keep(source));
        self.setbacks.retain(|(source, _), _| keep(source));
    }

    /// Adds a source's look-back, and returns whether the part that factors need is stored.
    fn add_lookback(
        &self,
        source: &Source,
        plan: &FetchPlan,
        survey: &Survey,
        outlook: &mut Outlook,
    ) -> bool {
        let (supply, unrecorded) = (self.supply(source, survey), survey.unrecorded(source));
        let (now, closed_to) = (minute(survey.now), supply.closed_to(Interval::Minute));
        let is_untraded = unrecorded.contains(END_OF_TIME - 1);
        let end = if is_untraded { closed_to.floor(UNTRADED_REFRESH_MINUTES) } else { now + 1 };
        let wanted = unrecorded.within(&minutes(minute(plan.since - LOOKBACK_MARGIN)..end));
        let recent_from = minute(survey.now - FACTOR_SPAN - LOOKBACK_MARGIN);
        let recent = wanted.within(&minutes(recent_from..end));
        let mut is_ready = !wanted.contains_any(MinuteSpan { first: closed_to, last: END_OF_TIME });
        if !is_ready {
            // The minute in which recording began is one more request, once it has closed.
            let (steps, wait) = outlook.waiting;
            outlook.waiting =
                (steps + 1, wait.max(supply.time_until_closed(wanted.last().unwrap_or(now))));
            outlook.status.steps += 1;
            outlook.status.steps_left += 1;
        }
        let factor_times = survey.known_to(source).unwrap_or(now).min(now)..now + 1;
        let scan = ScanNeeds::new(&supply, (&recent, recent_from), factor_times, is_untraded);
        let mut needs = supply.needs(&recent, &FINE);
        if scan.prefers_five_minutes()
            && let Some(need) = needs.iter_mut().find(|it| it.interval == Interval::FiveMinutes)
        {
            // The same page then also has the times that minutes are to cover later.
            let later = minutes(scan.lacking_minutes().first().unwrap_or(now)..end);
            for more in supply.needs(&recent.within(&later), &[Interval::FiveMinutes]) {
                need.all.insert_all(&more.all);
                need.missing.insert_all(&more.missing);
            }
        }
        for need in supply.needs(&wanted, &COARSE).into_iter().chain(needs) {
            let first =
                self.add_need(source, (&supply, &need), true, |it| scan.rank(&need, it), outlook);
            is_ready &= first.is_none_or(|rank| rank == Rank::Older);
        }
        is_ready
    }

    /// Adds a source's requested candles, and returns whether none is left.
    fn add_candles(
        &self,
        source: &Source,
        plan: &FetchPlan,
        survey: &Survey,
        outlook: &mut Outlook,
    ) -> bool {
        let supply = self.supply(source, survey);
        let requested = minutes(minute(plan.since)..plan.until.micros().next_whole_minute());
        let interval = plan.interval.as_deref().and_then(|it| it.parse::<Interval>().ok());
        let intervals = match interval {
            Some(interval) => vec![base_interval(&supply.offer, interval)],
            None => COARSE.to_vec(),
        };
        let wanted = survey.unrecorded(source).within(&requested);
        if supply.falls_short(&wanted, intervals[0]) {
            outlook.omit(source, false, describe_depth(source.venue, &supply, interval));
        }
        let mut is_ready = true;
        for need in supply.needs(&wanted, &intervals) {
            is_ready &= self
                .add_need(source, (&supply, &need), false, |_| Rank::Requested, outlook)
                .is_none();
        }
        is_ready
    }

    /// Adds the pages of one interval, and returns the best rank of those that are left. If `insists` is set, requests
    /// that the venue has refused are repeated from time to time.
    fn add_need(
        &self,
        source: &Source,
        (supply, need): (&Supply, &Need),
        insists: bool,
        rank: impl Fn(&Range<Minute>) -> Rank,
        outlook: &mut Outlook,
    ) -> Option<Rank> {
        let (offer, interval) = (&supply.offer, need.interval);
        let (mut open, mut due) = (need.missing.clone(), need.missing.clone());
        let doubts =
            self.doubts.get(&(source.clone(), interval)).into_iter().flat_map(Doubts::iter);
        for doubt in doubts.filter(|it| !it.minutes.within(&need.missing).is_empty()) {
            if doubt.is_abandoned() {
                open = open.without(&doubt.minutes);
                outlook.omit(source, doubt.unusable.is_some(), describe_doubt(source.venue, doubt));
            }
            if !doubt.is_due() || doubt.is_abandoned() && !insists {
                due = due.without(&doubt.minutes);
            }
        }
        let left = pages(&open, offer, interval).count() as u64;
        outlook.status.steps += left.max(pages(&need.all, offer, interval).count() as u64);
        if need.missing.is_empty() {
            return None;
        }
        let (is_due, is_abandoned) = self.check_setback(source, Some(interval), outlook);
        if is_due && (insists || !is_abandoned) {
            for (depth, page) in pages(&due, offer, interval).take(PAGES_PER_ROUND_MAX).enumerate()
            {
                let order = (rank(&page), depth);
                outlook.add_task(
                    order,
                    source,
                    Work::Candles { interval, wanted: due.within(&minutes(page)) },
                );
            }
        }
        outlook.status.steps_left += if is_abandoned { 0 } else { left };
        let best =
            pages(&open, offer, interval).take(PAGES_PER_ROUND_MAX).map(|it| rank(&it)).min();
        best.filter(|_| !is_abandoned)
    }

    /// Adds a source's requested trades, and returns whether none is left.
    fn add_trades(
        &self,
        source: &Source,
        plan: &FetchPlan,
        survey: &Survey,
        outlook: &mut Outlook,
    ) -> bool {
        let times_us = plan.since.max(survey.kept_from).micros()..plan.until.micros();
        let walk = self.walks.get(source).cloned().unwrap_or_else(|| TradeWalk::new(times_us));
        let stored = survey.trade_ids(source);
        outlook.status.steps += 1_000;
        if stored.contains_any(IdRange { first: TradeId(SERIES_SPAN), last: TradeId::VENUE_MAX }) {
            let reason = "the venue has restarted these pairs' trade ids, so its old trades cannot be told \
                          from new ones; fetch candles instead";
            outlook.omit(source, false, reason.to_owned());
            return true;
        }
        if walk.is_truncated() {
            let reason = match source.venue.spec().earlier_trades_advice {
                Some(advice) => advice.to_owned(),
                None => format!("{} lists no earlier trades of these pairs", source.venue),
            };
            outlook.omit(source, false, reason);
        }
        if self.conflicting.contains(&source.to_string()) {
            let reason = "some of the venue's trades contradict stored ones, which were kept; check earlier \
                          imports with `cryptorun cold imports`";
            outlook.omit(source, true, reason.to_owned());
        }
        let (is_due, is_abandoned) = self.check_setback(source, None, outlook);
        if walk.is_done() || is_abandoned {
            return true;
        }
        outlook.status.steps_left += walk.thousandths_left();
        if is_due {
            outlook.add_task((Rank::Requested, 0), source, Work::Trades { walk, stored });
        }
        false
    }

    /// Returns whether a request may be sent now, and whether it has failed so often that it counts as omitted.
    fn check_setback(
        &self,
        source: &Source,
        interval: Option<Interval>,
        outlook: &mut Outlook,
    ) -> (bool, bool) {
        let Some(setback) = self.setbacks.get(&(source.clone(), interval)) else {
            return (true, false);
        };
        let omission = match &setback.cause {
            Cause::Outage => None,
            Cause::Refusal(cause) => Some(format!("{}: {cause}", source.venue)),
        };
        let omission = omission.filter(|_| setback.attempts >= ATTEMPTS_MAX);
        let is_abandoned = omission.is_some();
        if let Some(reason) = omission {
            outlook.omit(source, true, reason);
        }
        (setback.retry_at <= Instant::now(), is_abandoned)
    }

    fn supply(&self, source: &Source, survey: &Survey) -> Supply {
        survey.supply(source, self.listed_from.get(source).cloned().unwrap_or_default())
    }
}

impl Outlook {
    /// Returns each venue's requests in order: by rank, and then the newest page of every source first.
    pub fn tasks_by_venue(&mut self) -> BTreeMap<VenueId, Vec<Task>> {
        self.tasks.sort_by_key(|(order, _)| *order);
        let mut by_venue = BTreeMap::<VenueId, Vec<Task>>::new();
        for (_, task) in self.tasks.drain(..) {
            by_venue.entry(task.source.venue).or_default().push(task);
        }
        by_venue
    }

    fn add_task(&mut self, order: (Rank, usize), source: &Source, work: Work) {
        self.tasks
            .push((order, Task { source: source.clone(), work, priority: order.0.priority() }));
    }

    /// Adds a source to the omission with this reason.
    fn omit(&mut self, source: &Source, is_failure: bool, reason: String) {
        let name = source.to_string();
        if !self.omitted.insert((name.clone(), reason.clone())) {
            return;
        }
        let all = &mut self.status.omissions;
        let is_full = all.len() >= OMISSIONS_MAX;
        let reason = match is_full && all.iter().all(|it| it.reason != reason) {
            true => "other causes; fetch these pairs alone to see them".to_owned(),
            false => reason,
        };
        match all.iter_mut().find(|it| it.reason == reason) {
            Some(omission) => {
                omission.count += 1;
                omission.is_failure |= is_failure;
                omission
                    .sources
                    .extend((omission.sources.len() < NAMED_SOURCES_MAX).then_some(name));
            }
            None => all.push(Omission { sources: vec![name], count: 1, is_failure, reason }),
        }
    }
}

fn describe_doubt(venue: VenueId, doubt: &Doubt) -> String {
    match doubt.unusable {
        Some(candle) => format!("{venue}: {candle}"),
        None => format!(
            "{venue} has not listed the candles of some times, and nothing shows that they had no trades"
        ),
    }
}

/// Says why a venue lacks the older part of a request for `interval`.
fn describe_depth(venue: VenueId, supply: &Supply, interval: Option<Interval>) -> String {
    if !supply.offer.is_newest_only {
        return format!("{venue} has no candles from before these pairs' first listed ones");
    }
    let other_ways =
        "fetch --trades, or import the venue's OHLCVT files with `cryptorun cold import`";
    let depth = |interval: Interval| match (supply.offer.page_size + 1) * interval.minutes() / 60 {
        hours @ ..=180 => format!("{hours} hours of {interval} candles"),
        hours => format!("{} days of {interval} candles", hours / 24),
    };
    match interval {
        Some(interval) => {
            let depth = depth(base_interval(&supply.offer, interval));
            format!("{venue} offers only the last {depth}; for earlier ones, {other_ways}")
        }
        None => {
            let [hour, four_hours, day] = COARSE.map(depth);
            format!(
                "{venue} offers only the last {hour}, {four_hours} and {day}; for more, {other_ways}"
            )
        }
    }
}

fn minute(at: WallTime) -> Minute {
    at.micros().minute()
}
