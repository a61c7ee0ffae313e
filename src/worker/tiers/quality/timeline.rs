//! The time ranges in which one replica may be missing trades of one source. Such a range is called unproven, and has
//! an [`UnprovenReason`].

use super::{ExternalCover, IdEvidence, minutes_of, times_of};
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use crate::ingest::model::IdRange;
use crate::storage::fenced_log::proofs::SourceProof;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{DataEvidence, DataVerdict, UnprovenReason};
use cryptorun_core::types::time::{Millis, WallTime};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// A source is overdue if the time up to which it is known to be complete is older than this, plus an allowance per
/// pair. A healthy venue with few pairs never reaches this age.
const OVERDUE_AFTER: Millis = Millis::secs(30);
/// How much each followed pair adds to the age at which a source is overdue. Confirming that a quiet pair had no trades
/// takes a request, and all pairs share the venue's limit of about four requests a second.
const OVERDUE_PER_PAIR_MS: u64 = 400;
/// Maximum gap between imported files without ids, or before the first live trade, that still counts as continuous.
const IMPORT_GAP_MAX_US: Micros = Micros::mins(15);

/// A range of trade ids that a replica lacks between two ids that it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hole {
    pub ids: IdRange,
    /// The time range in which the missing trades may have happened.
    pub times: Range<Micros>,
}

/// Sets of minutes in which the ids of imported trades prove nothing, each with the reason.
pub type ImportDoubts = Vec<(MinuteSet, UnprovenReason)>;

/// The facts that a timeline needs if its proof continues after open holes.
#[derive(Clone, Copy, Debug)]
pub struct Bridge {
    /// The time at which the holder's own proof waits for the first hole.
    pub stored_to: WallTime,
    /// The start of the newest candle, which that proof cannot mark as complete.
    pub newest_us: Micros,
}

#[derive(Clone, Debug)]
pub struct Timeline {
    /// How far the source is known to be complete, or `None` if the scope's writer does not follow the source.
    pub proof: Option<SourceProof>,
    /// The time from which live trades were recorded.
    live_from_us: Micros,
    /// The time ranges since live recording began in which trades may be missing, each with the reason. The first entry
    /// is the open-ended range after the time up to which the data is known to be complete.
    unproven_ranges: Vec<(Range<Micros>, UnprovenReason)>,
    /// The time ranges of imported files without trade ids, before the live period.
    imported_ranges: Vec<Range<Micros>>,
    /// The minutes, since 1970, whose candles do not reflect an import or a revert yet.
    minutes_awaiting_rebuild: MinuteSet,
    /// Data before this time has expired.
    expired_before_us: Micros,
    pub import_doubts: ImportDoubts,
    /// Set if `proof` continues after holes that the venue's candles cover.
    bridge: Option<Bridge>,
    /// Whether the tables may have earlier data that cannot be read yet.
    are_tables_hidden: bool,
    /// The spans that fetched and imported candles cover.
    external: Option<Arc<ExternalCover>>,
}

/// Returns how far the time up to which a pair is known to be complete may fall behind before the pair counts as
/// overdue. `pairs` is the number of pairs followed at its venue.
pub fn overdue_after(pairs: usize) -> Millis {
    Millis(OVERDUE_AFTER.0 + OVERDUE_PER_PAIR_MS * pairs as u64)
}

/// Returns the times that a boundary has passed between two values, including the moments on both sides.
pub fn times_between((a, b): (Micros, Micros)) -> Option<Range<Micros>> {
    (a != b).then(|| a.min(b).saturating_sub(Micros(1))..a.max(b).saturating_add(Micros(1)))
}

impl Timeline {
    /// Returns the timeline of a source that was never recorded live.
    pub fn without_live_record() -> Self {
        Self { unproven_ranges: Vec::new(), ..Self::new(None, Micros::MAX, Micros::ZERO, false) }
    }

    /// Returns a timeline in which trades may be missing only after both the time in `proof` and `linked_to_us`. Before
    /// `linked_to_us`, every missing trade shows as a gap in the stored ids, which [`Self::with_holes`] adds. One old
    /// gap therefore does not put all later data in doubt.
    pub fn new(
        proof: Option<SourceProof>,
        live_from_us: Micros,
        linked_to_us: Micros,
        is_overdue: bool,
    ) -> Self {
        let (proven_to, reason) = match proof {
            Some(proof) if is_overdue => (proof.proven_to, UnprovenReason::Overdue),
            Some(proof) => (proof.proven_to, UnprovenReason::Unconfirmed),
            None => (WallTime(0), UnprovenReason::NotRecorded),
        };
        let unproven_ranges = vec![(linked_to_us.max(proven_to.micros())..Micros::MAX, reason)];
        let (imported_ranges, minutes_awaiting_rebuild, expired_before_us) = Default::default();
        Self {
            proof,
            live_from_us,
            unproven_ranges,
            imported_ranges,
            minutes_awaiting_rebuild,
            expired_before_us,
            import_doubts: Vec::new(),
            bridge: None,
            are_tables_hidden: false,
            external: None,
        }
    }

    /// Adds the retention cutoff `before`. A time range that crosses the cutoff counts as missing trades, unless
    /// `continues` says that another tier has the earlier data.
    #[must_use]
    pub fn with_expired(mut self, before: WallTime, continues: bool) -> Self {
        self.expired_before_us = before.micros();
        if !continues && before.0 > 0 {
            let boundary = self.expired_before_us - Micros(1)..self.expired_before_us;
            self.unproven_ranges.push((boundary, UnprovenReason::Expired));
        }
        self
    }

    /// Adds the minutes whose candles must still be rebuilt from imported trades. Those trades are stored, so an
    /// adjacent candle may be complete although its neighbour is missing. Call this before [`Self::with_holes`].
    #[must_use]
    pub fn with_minutes_awaiting_rebuild(self, minutes: Option<&MinuteSet>) -> Self {
        Self { minutes_awaiting_rebuild: minutes.cloned().unwrap_or_default(), ..self }
    }

    /// Adds the gaps in the stored trade ids, except ids that the venue skipped. `replaced` holds imported ids; a lost
    /// trade that was imported no longer counts as lost.
    #[must_use]
    pub fn with_holes(
        mut self,
        holes: &[Hole],
        evidence: &IdEvidence,
        replaced: Option<&IdSet>,
    ) -> Self {
        for Hole { ids, times } in holes {
            let missing = IdSet::span(ids.first, ids.last).without(&evidence.not_issued);
            let lost = missing.within(&evidence.lost);
            let gone = replaced.map_or_else(|| lost.clone(), |replaced| lost.without(replaced));
            if !gone.without(&evidence.not_recorded).is_empty() {
                self.unproven_ranges.push((times.clone(), UnprovenReason::Lost));
            } else if !gone.is_empty() {
                self.unproven_ranges.push((times.clone(), UnprovenReason::NotRecorded));
            }
            if missing != lost || !lost.is_empty() && self.awaits_rebuild(times) {
                self.unproven_ranges.push((times.clone(), UnprovenReason::Repairing));
            }
        }
        self
    }

    /// Marks minutes as missing data because their candles are not served: the candles are damaged, or were written
    /// while the writer's clock was too far off.
    #[must_use]
    pub fn with_withheld_minutes(mut self, opens_us: impl IntoIterator<Item = Micros>) -> Self {
        let minutes = opens_us.into_iter().map(|at_us| at_us..at_us + Micros::MINUTE);
        self.unproven_ranges.extend(minutes.map(|minute| (minute, UnprovenReason::Withheld)));
        self
    }

    /// Marks the minutes whose candles differ from this region's trades.
    #[must_use]
    pub fn with_disputed_minutes(mut self, opens_us: impl IntoIterator<Item = Micros>) -> Self {
        let minutes = opens_us.into_iter().map(|at_us| at_us..at_us + Micros::MINUTE);
        self.unproven_ranges.extend(minutes.map(|minute| (minute, UnprovenReason::Disputed)));
        self
    }

    /// Adds the times of imported files without trade ids, in ascending order.
    #[must_use]
    pub fn with_imported(mut self, files: impl IntoIterator<Item = Range<Micros>>) -> Self {
        let live = self.live_from_us.saturating_sub(Micros::MINUTE)..Micros::MAX;
        for times in files.into_iter().chain([live]) {
            match self.imported_ranges.last_mut() {
                Some(last) if times.start <= last.end.saturating_add(IMPORT_GAP_MAX_US) => {
                    last.end = last.end.max(times.end)
                }
                _ if times.end == Micros::MAX => {}
                _ => self.imported_ranges.push(times),
            }
        }
        self
    }

    #[must_use]
    pub fn with_bridge(self, bridge: Option<Bridge>) -> Self {
        Self { bridge, ..self }
    }

    #[must_use]
    pub fn with_hidden_tables(self, are_tables_hidden: bool) -> Self {
        Self { are_tables_hidden, ..self }
    }

    #[must_use]
    pub fn with_external(self, external: Option<&Arc<ExternalCover>>) -> Self {
        Self { external: external.cloned(), ..self }
    }

    pub fn external(&self) -> Option<&ExternalCover> {
        self.external.as_deref()
    }

    /// Returns the end of the venue's last stored candle.
    pub fn fetched_to(&self) -> Option<WallTime> {
        let minute = self.external()?.minutes(Some(CandleOrigin::Venue), Interval::Week)?.last()?;
        Some(minute.end().wall())
    }

    pub fn live_from_us(&self) -> Micros {
        self.live_from_us
    }

    /// Returns the time up to which the live recording is known to have every trade, or `None` if the source was never
    /// recorded live. Withheld minutes at the end do not count, because readers do not get their trades.
    pub fn proven_to(&self) -> Option<WallTime> {
        let first_unproven = self.unproven_ranges.first().map(|(times, _)| times.start.wall());
        let Some(proof) = self.proof else { return first_unproven };
        let withheld =
            self.unproven_ranges.iter().filter(|(_, reason)| *reason == UnprovenReason::Withheld);
        let mut minutes: Vec<_> =
            withheld.map(|(times, _)| times.start.wall()..times.end.wall()).collect();
        minutes.sort_unstable_by_key(|it| std::cmp::Reverse(it.start));
        let back =
            |to: WallTime, it: &Range<WallTime>| if to <= it.end { to.min(it.start) } else { to };
        Some(minutes.iter().fold(proof.proven_to, back))
    }

    /// Returns the time of the proof for a reader of `interval` during `times`. An open hole holds it back, unless the
    /// venue's candles give that reader all that it asks for.
    pub fn proof_time_for(&self, interval: Interval, times: &Range<Micros>) -> Option<WallTime> {
        let meets_hole = |_: &Bridge| {
            self.verdict_at(interval, times.clone(), false) >= UnprovenReason::Repairing.into()
        };
        Some(self.bridge.filter(meets_hole).map_or(self.proof?.proven_to, |it| it.stored_to))
    }

    /// Returns the most severe reason why live trades may be missing in `times`, if there is any. For an empty range,
    /// the instant at its start is checked.
    pub fn live_unproven_reason(&self, times: &Range<Micros>) -> Option<UnprovenReason> {
        self.overlapping_unproven_ranges(times).map(|(_, reason)| *reason).max()
    }

    /// Judges the trades in `times`. Before live recording began, only a candle whose `complete` flag is set shows that
    /// no trade is missing. Set `is_linked` if such a candle covers or adjoins the range.
    pub fn verdict(&self, times: Range<Micros>, is_linked: bool) -> DataVerdict {
        let earlier = times.start..times.end.min(self.live_from_us);
        let is_within = |it: &Range<Micros>| it.start <= times.start && times.end <= it.end;
        let verdict = match () {
            () if times.start >= self.live_from_us => DataVerdict::Proven(DataEvidence::TradeIds),
            () if self.awaits_rebuild(&earlier) => UnprovenReason::Repairing.into(),
            () if is_linked => DataVerdict::Proven(DataEvidence::TradeIds),
            () if self.are_tables_hidden => UnprovenReason::Unavailable.into(),
            () if self.imported_ranges.iter().any(is_within) => UnprovenReason::Imported.into(),
            () if times.start < self.expired_before_us => UnprovenReason::Expired.into(),
            () => UnprovenReason::NotRecorded.into(),
        };
        verdict.with_doubt(self.live_unproven_reason(&times).max(self.import_doubt(&times)))
    }

    /// Returns why the imported trades in `times` are not what their ids claim.
    pub fn import_doubt(&self, times: &Range<Micros>) -> Option<UnprovenReason> {
        let doubts = self.import_doubts.iter().filter(|it| it.0.contains_any(minutes_of(times)));
        doubts.map(|it| it.1).max()
    }

    /// Like [`Self::verdict`], for a reader of the candles of `interval`. Where trades prove nothing, the venue's
    /// candles prove a span, and those of a file make it provisional.
    pub fn verdict_at(
        &self,
        interval: Interval,
        times: Range<Micros>,
        is_linked: bool,
    ) -> DataVerdict {
        let by_trades = self.verdict(times.clone(), is_linked);
        let helps =
            |it: &&ExternalCover| !by_trades.is_proven() && it.overlaps(None, interval, &times);
        let Some(cover) = self.external().filter(helps) else { return by_trades };
        let uncovered = |origin, minutes| match cover.minutes(Some(origin), interval) {
            Some(covered) => covered.missing_in(minutes),
            None => vec![minutes],
        };
        let of_trades = |minutes| self.verdict(times_of(minutes), is_linked);
        let of_files = |minutes| match of_trades(minutes) {
            verdict if verdict.voids_values() => {
                let rest = uncovered(CandleOrigin::File, minutes).into_iter().map(of_trades);
                rest.fold(UnprovenReason::Imported.into(), DataVerdict::max)
            }
            verdict => verdict,
        };
        match uncovered(CandleOrigin::Venue, minutes_of(&times)) {
            rest if rest.is_empty() => DataVerdict::Proven(DataEvidence::VenueCandles),
            rest => rest.into_iter().map(of_files).collect(),
        }
    }

    /// Judges the candle that spans `times`. Pass as `is_linked` the candle's stored `complete` flag, or true if this
    /// timeline [accounts for](Self::accounts_for) the candle.
    pub fn candle_verdict(
        &self,
        times: Range<Micros>,
        is_closed: bool,
        is_linked: bool,
    ) -> DataVerdict {
        let own = match (is_closed, is_linked) {
            (true, false) if times.start >= self.live_from_us => Some(UnprovenReason::Repairing),
            (true, _) => None,
            (false, _) => Some(UnprovenReason::Unconfirmed),
        };
        self.verdict(times, is_linked).with_doubt(own)
    }

    /// Returns whether the minute at `open_us` was recorded live, and this timeline knows why its candle may not be stored
    /// as complete.
    pub fn accounts_for(&self, open_us: Micros) -> bool {
        open_us >= self.live_from_us
            && (self.live_unproven_reason(&(open_us..open_us + Micros::MINUTE)).is_some()
                || self.bridge.is_some_and(|it| it.newest_us == open_us))
    }

    /// Moves `at_us` back to a minute boundary before any range whose data is temporarily unavailable, if `at_us` is
    /// inside or at the end of such a range. Otherwise returns `at_us` unchanged.
    pub fn last_time_with_known_data(&self, mut at_us: Micros) -> Micros {
        let is_temporary =
            |reason: UnprovenReason| reason.voids_values() && reason != UnprovenReason::Lost;
        loop {
            let moment = at_us.saturating_sub(Micros(1))..at_us;
            if self.external().is_some_and(|it| it.overlaps(None, Interval::Week, &moment)) {
                return at_us;
            }
            let unknown = self.overlapping_unproven_ranges(&moment).filter(|it| is_temporary(it.1));
            match unknown.map(|it| it.0.start).min() {
                Some(start) if start >= self.live_from_us => at_us = start.floor(Micros::MINUTE),
                _ => return at_us,
            }
        }
    }

    /// Returns the open times of the minutes in `times` whose candles are not served, because they are damaged or were
    /// written with an untrusted clock.
    pub fn withheld_minutes(&self, times: &Range<Micros>) -> impl Iterator<Item = Micros> {
        self.overlapping_unproven_ranges(times)
            .filter(|it| it.1 == UnprovenReason::Withheld)
            .map(|it| it.0.start)
    }

    /// Returns the times whose candles may have another verdict or origin than with `earlier`.
    pub fn changes_since(&self, earlier: &Self) -> Vec<Range<Micros>> {
        // No field is left out, so that a new one must be considered here.
        let Self {
            proof: _,
            live_from_us,
            unproven_ranges,
            imported_ranges,
            minutes_awaiting_rebuild,
            expired_before_us,
            import_doubts,
            bridge,
            are_tables_hidden,
            external,
        } = self;
        let is_history_same = *imported_ranges == earlier.imported_ranges
            && *minutes_awaiting_rebuild == earlier.minutes_awaiting_rebuild
            && *import_doubts == earlier.import_doubts
            && *are_tables_hidden == earlier.are_tables_hidden
            && *external == earlier.external;
        let [now, before] = [unproven_ranges, &earlier.unproven_ranges].map(|all| {
            BTreeSet::from_iter(all.iter().map(|(times, reason)| (times.start, times.end, *reason)))
        });
        let ranges = now.symmetric_difference(&before).map(|it| it.0..it.1);
        let bridges = bridge
            .iter()
            .chain(&earlier.bridge)
            .map(|it| it.newest_us..it.newest_us + Micros::MINUTE);
        let moved = [
            (*live_from_us, earlier.live_from_us),
            (*expired_before_us, earlier.expired_before_us),
        ];
        let moved = moved.into_iter().filter_map(times_between);
        ranges
            .chain(bridges)
            .chain(moved)
            .chain((!is_history_same).then_some(Micros::ZERO..Micros::MAX))
            .collect()
    }

    fn awaits_rebuild(&self, times: &Range<Micros>) -> bool {
        let first = times.start.minute();
        let minutes =
            MinuteSpan { first, last: first.max(times.end.saturating_sub(Micros(1)).minute()) };
        self.minutes_awaiting_rebuild.contains_any(minutes)
    }

    fn overlapping_unproven_ranges(
        &self,
        times: &Range<Micros>,
    ) -> impl Iterator<Item = &(Range<Micros>, UnprovenReason)> {
        self.unproven_ranges
            .iter()
            .filter(|(span, _)| span.start < times.end && span.end > times.start)
    }
}
