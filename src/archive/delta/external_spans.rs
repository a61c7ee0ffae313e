//! The times for which the table has every candle of a source, as its versions state them.
//!
//! A version's `ids` are the minutes that it adds for its import. Its `released` minutes leave the import that it
//! reverts or, without one, all imports.

use crate::delta::version::Version;
use crate::interval::Interval;
use crate::tables::candles::CandleOrigin;
use crate::tables::external::parse_origin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::market_time::Minute;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::IdSpan;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// A span of time in which an interval without a row had no trades, according to its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalSpan {
    pub interval: Interval,
    pub origin: CandleOrigin,
    /// In microseconds since 1970, aligned to the interval.
    pub times: Range<Micros>,
    /// The time of the version that added the span and its rows.
    pub stored_at: WallTime,
}

/// Spans by source, such as `kraken:BTC/USD`, sorted by interval, origin and start. Spans may overlap.
pub type ExternalSpans = BTreeMap<String, Vec<ExternalSpan>>;

/// The key of a version's `ids`, such as `kraken:BTC/USD 1h venue`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpanKey {
    pub source: String,
    pub interval: Interval,
    pub origin: CandleOrigin,
}

impl SpanKey {
    pub fn parse(text: &str) -> Option<Self> {
        let (rest, origin) = text.rsplit_once(' ')?;
        let (source, interval) = rest.rsplit_once(' ')?;
        let (interval, origin) = (interval.parse().ok()?, parse_origin(origin)?);
        Some(Self { source: source.to_owned(), interval, origin })
    }
}

impl fmt::Display for SpanKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.source, self.interval.as_str(), self.origin.as_str())
    }
}

/// Returns the whole intervals within `times` that no span of this interval and origin covers.
pub fn uncovered(
    spans: &[ExternalSpan],
    interval: Interval,
    origin: CandleOrigin,
    times: Range<Micros>,
) -> Vec<Range<Micros>> {
    let (mut next, end, mut holes) =
        (interval.ceil(times.start), interval.floor(times.end), Vec::new());
    for span in spans.iter().filter(|it| it.interval == interval && it.origin == origin) {
        holes.push(next..span.times.start.min(end));
        next = next.max(span.times.end);
    }
    holes.push(next..end);
    holes.retain(|it| !it.is_empty());
    holes
}

/// Every span that the table has had, with the versions in which it counts.
#[derive(Default)]
pub struct SpanHistory {
    by_source: BTreeMap<String, Vec<OwnedSpan>>,
}

#[derive(Clone)]
struct OwnedSpan {
    span: ExternalSpan,
    import: Arc<str>,
    /// The numbers of the versions that have the span.
    versions: Range<u64>,
}

impl SpanHistory {
    /// Applies the table's next version.
    pub fn apply(&mut self, version: &Version) {
        let import = version.note.import().map(|it| it.id.as_str());
        for (key, minutes) in version.note.released() {
            let Some(key) = SpanKey::parse(key) else { continue };
            for minutes in minutes {
                self.release(&key, import, &to_times(minutes), version.number);
            }
        }
        let import = Arc::from(import.unwrap_or_default());
        for (key, minutes) in &version.ids {
            let Some(SpanKey { source, interval, origin }) = SpanKey::parse(key) else { continue };
            self.by_source.entry(source).or_default().extend(minutes.iter().map(|it| OwnedSpan {
                span: ExternalSpan { interval, origin, times: to_times(it), stored_at: version.at },
                import: Arc::clone(&import),
                versions: version.number..u64::MAX,
            }));
        }
    }

    /// Returns the spans after the table's first `versions` versions: those of one import, or all.
    pub fn spans(&self, versions: u64, import: Option<&str>) -> ExternalSpans {
        let counts = |it: &&OwnedSpan| {
            versions.checked_sub(1).is_some_and(|last| it.versions.contains(&last))
                && import.is_none_or(|id| id == &*it.import)
        };
        let of_source = |(source, all): (&String, &Vec<OwnedSpan>)| {
            let mut spans: Vec<_> = all.iter().filter(counts).map(|it| it.span.clone()).collect();
            spans.sort_by_key(|it| (it.interval, it.origin, it.times.start));
            (!spans.is_empty()).then(|| (source.clone(), spans))
        };
        self.by_source.iter().filter_map(of_source).collect()
    }

    fn release(&mut self, key: &SpanKey, import: Option<&str>, times: &Range<Micros>, number: u64) {
        let Some(all) = self.by_source.get_mut(&key.source) else { return };
        let mut remainders = Vec::new();
        for owned in all.iter_mut().filter(|it| it.versions.end == u64::MAX) {
            let ExternalSpan { interval, origin, times: held, stored_at } = owned.span.clone();
            if (interval, origin) != (key.interval, key.origin)
                || import.is_some_and(|id| id != &*owned.import)
                || held.end <= times.start
                || times.end <= held.start
            {
                continue;
            }
            owned.versions.end = number;
            let left = [held.start..times.start, times.end..held.end];
            remainders.extend(left.into_iter().filter(|it| !it.is_empty()).map(|times| {
                let span = ExternalSpan { interval, origin, times, stored_at };
                OwnedSpan { span, import: Arc::clone(&owned.import), versions: number..u64::MAX }
            }));
        }
        all.append(&mut remainders);
    }
}

fn to_times(minutes: &IdSpan) -> Range<Micros> {
    Minute(minutes.first).start()..Minute(minutes.last).end()
}
