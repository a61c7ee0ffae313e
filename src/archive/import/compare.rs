//! Compares the rows of an import with the stored trades of the same source.
//!
//! Every row is new, known, overlapping or conflicting. A row is known only if an equal trade is stored. Without ids,
//! each stored trade matches at most one row.

use crate::tables::trades::synthetic_ids::{is_synthetic_id, synthetic_id_at};
use crate::tables::trades::{Taker, TradeColumns, TradeValues};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{IdSpan, ImportedRows};
use std::collections::{BTreeMap, BTreeSet};

/// The caller must pass to [`NearbyTrades`] every stored trade within this margin around a batch's time range.
pub const MARGIN_US: Micros = Micros::MINUTE;
/// If two stored trades without venue ids are less than this far apart, the time between them counts as already
/// imported.
const COVERAGE_GAP_US: Micros = Micros::HOUR;
/// In a quiet market, a pause of up to this many mean gaps between a file's rows is taken to have had no trades. This
/// also limits the number of id ranges that a batch adds.
const QUIET_GAPS_MAX: u64 = 20;
const QUIET_GAP_MAX_US: Micros = Micros::days(7);
/// Trades whose ids differ by at most this much may have slightly out-of-order times without being a conflict.
const REORDERED_ID_DISTANCE_MAX: u64 = 1_000;

/// Describes the trades that the table already has for one source: which ids are stored, and from when the live feed
/// supplies trades.
pub struct TableIds<'a> {
    pub is_stored: &'a dyn Fn(TradeId) -> bool,
    /// Returns whether the current import stored the id.
    pub is_from_this_import: &'a dyn Fn(TradeId) -> bool,
    /// The highest id of the table, if the current import stored it for a row without a venue id.
    pub continues_after: Option<TradeId>,
    /// From this time on, the live feed supplies the trades.
    pub live_from_us: Option<Micros>,
}

pub struct ImportComparison {
    /// The rows to store, sorted by id.
    pub new: TradeColumns,
    /// Id ranges that contain the ids of the `new` rows and no id that is already stored.
    pub ids: Vec<IdSpan>,
    pub counts: ImportedRows,
    /// Describes the first conflicting row.
    pub conflict: Option<String>,
}

enum RowClass {
    New,
    Known,
    Overlapping,
    Conflicting(String),
}

/// Selects the stored trades that imported rows must be compared with: those within a second of a row, and the nearest
/// stored trade before and after each row.
pub struct NearbyTrades {
    row_times_us: Vec<Micros>,
    kept: Vec<TradeValues>,
    /// The last trade passed to `offer`, if that trade was not kept. `place` is the index at which that trade's time
    /// would be inserted into `row_times_us`.
    previous: Option<TradeValues>,
    place: Option<usize>,
}

impl NearbyTrades {
    pub fn new(rows: &TradeColumns) -> Self {
        let mut row_times_us = rows.times_us().to_vec();
        row_times_us.sort_unstable();
        Self { row_times_us, kept: Vec::new(), previous: None, place: None }
    }

    /// Examines the next stored trade, in file order, and keeps the trade if the comparison needs it.
    pub fn offer(&mut self, stored: TradeValues) {
        let place = self.row_times_us.partition_point(|at| *at < stored.at_us);
        let around =
            &self.row_times_us[place.saturating_sub(1)..self.row_times_us.len().min(place + 1)];
        let is_near = around.iter().any(|at| at.abs_diff(stored.at_us) <= Micros::SECOND);
        if self.place.replace(place) != Some(place) || is_near {
            self.kept.extend(self.previous.take());
            self.kept.push(stored);
        } else {
            self.previous = Some(stored);
        }
    }

    pub fn end_of_file(&mut self) {
        self.kept.extend(self.previous.take());
        self.place = None;
    }

    pub fn finish(mut self) -> Vec<TradeValues> {
        self.end_of_file();
        self.kept
    }
}

/// The stored trades, indexed by id and by time.
struct StoredTrades {
    /// The coarser of the time precisions of the imported rows and the stored trades.
    time_precision_us: Micros,
    /// The trades with venue ids, sorted by id.
    with_venue_ids: Vec<TradeValues>,
    with_synthetic_ids: Vec<TradeValues>,
    venue_ids_by_time: Vec<(Micros, TradeId)>,
    /// The stored trades that no imported row has matched yet. The key is time, price and quantity; the value lists
    /// each trade's taker side and id.
    unmatched: BTreeMap<(u64, i128, i128), Vec<(Taker, TradeId)>>,
}

/// Compares rows of one source, which either all have ids or all lack them.
pub fn compare(
    source: String,
    mut rows: TradeColumns,
    stored: Vec<TradeValues>,
    table: &TableIds<'_>,
) -> ImportComparison {
    rows.sort_by_id();
    let has_ids = rows.ids().first().is_some_and(|id| !is_synthetic_id(*id));
    let id_gap_max =
        synthetic_id_at(recorded_gap_max_us(rows.times_us())) - synthetic_id_at(Micros::ZERO);
    let mut stored = StoredTrades::new(stored, &rows, has_ids);
    let matched: Vec<bool> = rows.iter().map(|row| stored.take_equal(&row)).collect();
    let taken: BTreeSet<TradeId> = stored.with_synthetic_ids.iter().map(|it| it.id).collect();
    let foreign: Vec<&TradeValues> =
        stored.with_venue_ids.iter().filter(|it| !(table.is_from_this_import)(it.id)).collect();
    let counts = ImportedRows { source, ..ImportedRows::default() };
    let new = TradeColumns::with_capacity(rows.len());
    let mut compared = ImportComparison { new, ids: Vec::new(), counts, conflict: None };
    for (mut row, is_matched) in rows.iter().zip(matched) {
        let last = compared.ids.last().map(|ids| TradeId(ids.last));
        let verdict = match has_ids {
            true if last == Some(row.id) => {
                RowClass::Conflicting(format!("id {} is in the batch twice", row.id))
            }
            true if (table.is_stored)(row.id) => stored.classify_by_id(&row),
            _ if is_matched => RowClass::Known,
            true => stored.classify_unknown_id(&row, &foreign),
            false => stored.classify_by_time(&row, table.live_from_us),
        };
        let counts = &mut compared.counts;
        match verdict {
            RowClass::Known => counts.known += 1,
            RowClass::Overlapping => {
                let at = row.at_us.wall();
                counts.overlapping += 1;
                counts.overlapping_from =
                    Some(counts.overlapping_from.map_or(at, |from| from.min(at)));
            }
            RowClass::Conflicting(reason) => {
                counts.conflicting += 1;
                compared.conflict.get_or_insert(reason);
            }
            RowClass::New => {
                if !has_ids {
                    row.id =
                        synthetic_id_at(row.at_us).max(last.map_or(TradeId::ZERO, |last| last + 1));
                    while taken.contains(&row.id) {
                        row.id += 1;
                    }
                }
                let continues = |ids: &&mut IdSpan| match has_ids {
                    true => row.id == ids.last + 1,
                    false => {
                        row.id.0 - ids.last < id_gap_max
                            && taken.range(TradeId(ids.last)..row.id).next().is_none()
                    }
                };
                match compared.ids.last_mut().filter(continues) {
                    Some(ids) => ids.last = row.id.0,
                    None => compared.ids.push(IdSpan { first: row.id.0, last: row.id.0 }),
                }
                counts.new += 1;
                compared.new.push(row);
            }
        }
    }
    // Join the import's previous batch, so that the time between the two counts as recorded.
    if let Some((ids, previous)) = compared.ids.first_mut().zip(table.continues_after)
        && !has_ids
        && (1..id_gap_max).contains(&ids.first.saturating_sub(previous.0))
    {
        ids.first = previous.0 + 1;
    }
    compared
}

/// Returns the gap between rows without ids from which on the time between them counts as not recorded.
fn recorded_gap_max_us(times_us: &[Micros]) -> Micros {
    let (count, times) = (times_us.len() as u64, times_us.first().zip(times_us.last()));
    let mean_us = times.map_or(Micros::ZERO, |(first, last)| last.saturating_sub(*first) / count);
    // With few rows, a single hole dominates the mean, and must still exceed the result.
    (mean_us * QUIET_GAPS_MAX.min(count / 2)).clamp(COVERAGE_GAP_US, QUIET_GAP_MAX_US)
}

impl StoredTrades {
    fn new(mut stored: Vec<TradeValues>, rows: &TradeColumns, has_ids: bool) -> Self {
        let time_precision_us = match stored.is_empty() {
            true => Micros(1),
            false => time_precision(rows.times_us().iter())
                .max(time_precision(stored.iter().map(|it| &it.at_us))),
        };
        stored.sort_by_key(|it| it.id);
        let mut unmatched = BTreeMap::<_, Vec<_>>::new();
        for it in stored.iter().filter(|it| !has_ids || is_synthetic_id(it.id)) {
            let key = (it.at_us / time_precision_us, it.price, it.quantity);
            unmatched.entry(key).or_default().push((it.taker, it.id));
        }
        let with_synthetic_ids =
            stored.split_off(stored.partition_point(|it| !is_synthetic_id(it.id)));
        let mut venue_ids_by_time: Vec<(Micros, TradeId)> =
            stored.iter().map(|it| (it.at_us, it.id)).collect();
        venue_ids_by_time.sort_unstable();
        Self {
            time_precision_us,
            with_venue_ids: stored,
            with_synthetic_ids,
            venue_ids_by_time,
            unmatched,
        }
    }

    fn take_equal(&mut self, row: &TradeValues) -> bool {
        if self.unmatched.is_empty() {
            return false;
        }
        let key = (row.at_us / self.time_precision_us, row.price, row.quantity);
        let Some(candidates) = self.unmatched.get_mut(&key) else { return false };
        let exact = candidates.iter().position(|(taker, _)| *taker == row.taker);
        let found = exact
            .or_else(|| candidates.iter().position(|(taker, _)| takers_match(*taker, row.taker)));
        found.map(|at| candidates.swap_remove(at)).is_some()
    }

    fn classify_by_id(&self, row: &TradeValues) -> RowClass {
        let found = self.with_venue_ids.binary_search_by_key(&row.id, |it| it.id);
        let is_equal = found.map(|at| &self.with_venue_ids[at]).is_ok_and(|it| {
            (it.price, it.quantity) == (row.price, row.quantity)
                && takers_match(it.taker, row.taker)
                && it.at_us.abs_diff(row.at_us) < Micros::SECOND
        });
        match is_equal {
            true => RowClass::Known,
            false => RowClass::Conflicting(format!(
                "id {} differs from the trade with that id in the table",
                row.id
            )),
        }
    }

    fn classify_unknown_id(&self, row: &TradeValues, foreign: &[&TradeValues]) -> RowClass {
        let place = self.with_synthetic_ids.partition_point(|it| it.at_us < row.at_us);
        let before = place.checked_sub(1).map(|at| self.with_synthetic_ids[at].at_us);
        let after = self.with_synthetic_ids.get(place).map(|it| it.at_us);
        let is_between =
            before.zip(after).is_some_and(|(before, after)| after - before < COVERAGE_GAP_US);
        if is_between || [before, after].into_iter().flatten().any(|at| same_second(at, row.at_us))
        {
            return RowClass::Overlapping;
        }
        let place = foreign.partition_point(|it| it.id < row.id);
        let is_reversed = |lower: &TradeValues, higher: &TradeValues| {
            let steps_back =
                lower.at_us / self.time_precision_us > higher.at_us / self.time_precision_us;
            steps_back
                && (higher.id - lower.id > REORDERED_ID_DISTANCE_MAX
                    || lower.at_us - higher.at_us > MARGIN_US)
        };
        let below = place.checked_sub(1).map(|at| foreign[at]).filter(|it| is_reversed(it, row));
        match below.or(foreign.get(place).copied().filter(|it| is_reversed(row, it))) {
            Some(other) => RowClass::Conflicting(format!(
                "id {} is out of order with id {} in the table, as when fills and aggregated trades are mixed",
                row.id, other.id
            )),
            None => RowClass::New,
        }
    }

    fn classify_by_time(&self, row: &TradeValues, live_from_us: Option<Micros>) -> RowClass {
        let place = self.venue_ids_by_time.partition_point(|(at, _)| *at < row.at_us);
        let before = place.checked_sub(1).map(|at| self.venue_ids_by_time[at]);
        let after = self.venue_ids_by_time.get(place).copied();
        if before.zip(after).is_some_and(|(before, after)| before.1 + 1 == after.1)
            || [before, after].into_iter().flatten().any(|(at, _)| same_second(at, row.at_us))
            || live_from_us.is_some_and(|from| row.at_us / Micros::SECOND >= from / Micros::SECOND)
        {
            return RowClass::Overlapping;
        }
        let instant = row.at_us / self.time_precision_us;
        let mut same_time =
            self.unmatched.range((instant, i128::MIN, 0)..(instant + 1, i128::MIN, 0));
        match same_time.any(|(_, others)| !others.is_empty()) {
            true => RowClass::Conflicting(format!(
                "the row of {} differs from the trade of that time in the table",
                row.at_us.wall()
            )),
            false => RowClass::New,
        }
    }
}

/// Returns the largest unit (second, millisecond or microsecond) that divides all the trades' times.
fn time_precision<'a>(times_us: impl Iterator<Item = &'a Micros> + Clone) -> Micros {
    let divides = |step: &Micros| times_us.clone().all(|it| it.is_multiple_of(*step));
    [Micros::SECOND, Micros(1_000)].into_iter().find(divides).unwrap_or(Micros(1))
}

fn same_second(one_us: Micros, other_us: Micros) -> bool {
    one_us / Micros::SECOND == other_us / Micros::SECOND
}

fn takers_match(one: Taker, other: Taker) -> bool {
    one == other || one == Taker::Unknown || other == Taker::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::trades::tests::trade;

    const START_US: Micros = Micros::secs(1690000000);

    fn trade_with_id(id: u64, ms: u64, quantity: i128) -> TradeValues {
        TradeValues {
            id: TradeId(id),
            at_us: START_US + Micros(ms * 1_000),
            quantity,
            ..trade(0).into()
        }
    }

    fn trade_without_id(ms: u64, quantity: i128) -> TradeValues {
        trade_with_id(synthetic_id_at(START_US + Micros(ms * 1_000)).0, ms, quantity)
    }

    /// Returns the numbers of new, known, overlapping and conflicting rows.
    fn counts(rows: &[TradeValues], stored: &[TradeValues]) -> [u64; 4] {
        let rows: TradeColumns = rows.iter().copied().collect();
        let mut nearby = NearbyTrades::new(&rows);
        stored.iter().copied().for_each(|it| nearby.offer(it));
        let is_stored = |id| stored.iter().any(|it| it.id == id);
        let table = TableIds {
            is_stored: &is_stored,
            is_from_this_import: &|_| false,
            continues_after: None,
            live_from_us: None,
        };
        let ImportComparison { new, ids, counts, .. } =
            compare(String::new(), rows, nearby.finish(), &table);
        let holds = |id: u64| ids.iter().any(|it| (it.first..=it.last).contains(&id));
        assert!(new.iter().all(|it| holds(it.id.0)) && !stored.iter().any(|it| holds(it.id.0)));
        [counts.new, counts.known, counts.overlapping, counts.conflicting]
    }

    #[test]
    fn a_row_is_known_only_if_an_equal_one_is_stored() {
        let stored =
            [trade_with_id(1, 0, 1), trade_with_id(2, 1_000, 1), trade_with_id(3, 2_000, 1)];
        let mut rows = stored.to_vec();
        assert_eq!(counts(&rows, &stored), [0, 3, 0, 0]);
        rows[1].quantity = 9;
        rows[2].taker = Taker::Sell;
        assert_eq!(counts(&rows, &stored), [0, 1, 0, 2]);

        let stored =
            [trade_without_id(0, 1), trade_without_id(5_000, 1), trade_without_id(3_000_000, 1)];
        let outage = [trade_without_id(900_000, 7), trade_without_id(1_800_000, 7)];
        assert_eq!(counts(&outage, &stored), [2, 0, 0, 0], "an outage is filled");
        let twins = [trade_without_id(0, 1), trade_without_id(0, 1), trade_without_id(9_000, 1)];
        assert_eq!(counts(&twins, &stored), [2, 1, 0, 0], "equal rows are two trades");
        assert_eq!(counts(&[trade_without_id(5_000, 2)], &stored), [0, 0, 0, 1], "a corrected row");
    }

    #[test]
    fn pauses_of_a_quiet_pair_count_as_recorded_and_holes_do_not() {
        let ranges = |hours: &[u64], continues_after| {
            let rows = hours.iter().map(|hour| trade_without_id(hour * 3_600_000, 1)).collect();
            let (is_stored, is_from_this_import) = (&|_| false, &|_| false);
            let table =
                TableIds { is_stored, is_from_this_import, continues_after, live_from_us: None };
            let hour = |id| {
                (crate::tables::trades::synthetic_ids::synthetic_id_time(id) - START_US)
                    / (3_600 * Micros::SECOND)
            };
            let ids = compare(String::new(), rows, Vec::new(), &table).ids;
            ids.iter()
                .map(|it| (hour(TradeId(it.first)), hour(TradeId(it.last))))
                .collect::<Vec<_>>()
        };
        let quiet: Vec<u64> = (2..100).chain(400..500).map(|n| n * 3).collect();
        assert_eq!(ranges(&quiet, None), [(6, 297), (1_200, 1_497)]);
        assert_eq!(ranges(&quiet, Some(synthetic_id_at(START_US)))[0], (0, 297));
        assert_eq!(ranges(&[0, 30], None), [(0, 0), (30, 30)]);
    }

    #[test]
    fn same_trades_under_different_ids_are_not_stored_again() {
        let fills = [(8_000, 0), (8_001, 0), (8_002, 900), (8_003, 9_000)];
        let fills = fills.map(|(id, ms)| trade_with_id(id, ms, 2));
        assert_eq!(counts(&[trade_with_id(3_001, 900, 4)], &fills), [0, 0, 0, 1]);
        let rows =
            [trade_without_id(0, 2), trade_without_id(4_000, 5), trade_without_id(86_400_000, 2)];
        assert_eq!(counts(&rows, &fills), [1, 1, 1, 0], "only the time that really overlaps");
        assert_eq!(counts(&fills, &rows), [1, 1, 2, 0]);
    }
}
