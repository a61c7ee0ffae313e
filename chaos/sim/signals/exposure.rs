//! Adds up the time in which users were exposed to a fault that does not show in the age of their data.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const WINDOW: Duration = Duration::from_secs(300);
/// A page is justified from this much exposure within the window.
const JUSTIFIED_FROM: Duration = Duration::from_secs(40);
/// A page must be open after this much exposure without a pause, or after this much within the window.
const UNBROKEN_MAX: Duration = Duration::from_secs(130);
const TOTAL_MAX: Duration = Duration::from_secs(225);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    NoProgram,
    /// A region's worker is frozen, or fails its reads.
    NoReads(u64),
    DiskNearlyFull(u64),
}

#[derive(Default)]
pub(super) struct Exposure {
    observed_at: Option<Duration>,
    /// When a page was last open. Earlier exposure has been paged, and demands no further page.
    pub paged_at: Duration,
    /// The start and the end of each step in which a harm was present, oldest first.
    steps: BTreeMap<Harm, VecDeque<(Duration, Duration)>>,
}

impl Exposure {
    pub fn observe(&mut self, now: Duration, present: impl IntoIterator<Item = Harm>) {
        let from = self.observed_at.replace(now).unwrap_or(now);
        for harm in present {
            self.steps.entry(harm).or_default().push_back((from, now));
        }
        self.steps.values_mut().for_each(|it| it.retain(|(_, to)| *to + WINDOW > now));
    }

    pub fn justifies_a_page(&self) -> bool {
        self.steps.values().any(|it| total(it) >= JUSTIFIED_FROM)
    }

    /// Returns a present harm for which a page is over `delay` late.
    pub fn overdue(&self, delay: Duration) -> Option<Harm> {
        let is_overdue = |steps: &VecDeque<(Duration, Duration)>| {
            let now = self.observed_at.unwrap_or_default();
            let since = steps
                .iter()
                .rev()
                .fold(now, |since, (from, to)| if *to == since { *from } else { since });
            let unpaged = total(steps.iter().filter(|it| it.0 >= self.paged_at));
            since < now && (now - since > UNBROKEN_MAX + delay || unpaged > TOTAL_MAX + delay)
        };
        self.steps.iter().find(|it| is_overdue(it.1)).map(|it| *it.0)
    }
}

fn total<'a>(steps: impl IntoIterator<Item = &'a (Duration, Duration)>) -> Duration {
    steps.into_iter().map(|(from, to)| *to - *from).sum()
}
