//! Maps a trade's number, which is its position in the schedule, to the id that the venue gives it.
//!
//! Ids equal numbers until a fault skips some ids, or restarts them from 1 and so begins a new series.

/// A run of trades with consecutive ids. It begins at the schedule position `number`, whose trade has the id `id`.
#[derive(Clone, Copy, Debug)]
struct IdRun {
    number: u64,
    series: u32,
    id: u64,
}

#[derive(Clone, Debug)]
pub struct TradeIdMap {
    /// The runs in order of trade number. Never empty.
    runs: Vec<IdRun>,
}

impl Default for TradeIdMap {
    fn default() -> Self {
        Self { runs: vec![IdRun { number: 1, series: 0, id: 1 }] }
    }
}

impl TradeIdMap {
    /// Returns how often the ids had restarted before the trade at schedule position `number`, and that trade's id.
    pub fn id(&self, number: u64) -> (u32, u64) {
        let run = self.runs.iter().rfind(|run| run.number <= number);
        run.map_or((0, 0), |run| (run.series, run.id + (number - run.number)))
    }

    /// Leaves `ids` ids unused before the trade at schedule position `number`. That position must not precede the
    /// position of an earlier skip or restart.
    pub fn skip(&mut self, number: u64, ids: u64) {
        let (series, id) = self.id(number);
        self.runs.push(IdRun { number, series, id: id + ids });
    }

    /// Restarts the ids, so that the trade at schedule position `number` has the id 1.
    pub fn restart(&mut self, number: u64) {
        self.runs.push(IdRun { number, series: self.id(number).0 + 1, id: 1 });
    }

    /// Returns the schedule position of the first trade whose id is at least `id`. Ignores trades from before the last
    /// restart of the ids.
    pub fn first_position_from_id(&self, id: u64) -> u64 {
        let newest = self.id(u64::MAX / 2).0;
        let ends = self.runs.iter().skip(1).map(|run| run.number).chain([u64::MAX]);
        let within = |(run, end): (&IdRun, u64)| {
            let number = run.number.saturating_add(id.saturating_sub(run.id));
            (run.series == newest && number < end).then_some(number)
        };
        self.runs.iter().zip(ends).find_map(within).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_found_across_skips_and_only_in_the_newest_series() {
        let mut numbering = TradeIdMap::default();
        numbering.skip(10, 5);
        numbering.skip(10, 1);
        assert_eq!([9, 10, 11].map(|it| numbering.id(it)), [(0, 9), (0, 16), (0, 17)]);
        assert_eq!(
            [0, 9, 10, 16, 17].map(|it| numbering.first_position_from_id(it)),
            [1, 9, 10, 10, 11]
        );
        numbering.restart(20);
        assert_eq!([19, 20].map(|it| numbering.id(it)), [(0, 25), (1, 1)]);
        assert_eq!(
            [0, 1, 9, u64::MAX].map(|it| numbering.first_position_from_id(it)),
            [20, 20, 28, u64::MAX]
        );
    }
}
