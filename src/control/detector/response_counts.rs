//! Counts the admin API's responses and errors of the last minute.

use cryptorun_core::model::report::Answers;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::metrics::Metrics;
use std::collections::VecDeque;
use std::time::Duration;

const SPAN: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct ResponseCounts {
    samples: VecDeque<(BootTime, Answers)>,
    could_serve: bool,
}

impl ResponseCounts {
    /// `can_serve` says whether the cluster is initialized and has a quorum. The refusals of a node that cannot serve are
    /// no fault of that node, so they do not count afterwards.
    pub fn recent(&mut self, metrics: &Metrics, now: BootTime, can_serve: bool) -> Answers {
        if !std::mem::replace(&mut self.could_serve, can_serve) {
            self.samples.clear();
        }
        let of = |class| metrics.api_answers_total.get([class]);
        let errors = of("5xx");
        let sum = Answers { all: of("2xx") + of("3xx") + of("4xx") + errors, errors };
        self.samples.push_back((now, sum));
        while self.samples.pop_front_if(|(at, _)| now - *at > SPAN).is_some() {}
        let then = self.samples.front().map(|(_, sum)| *sum).unwrap_or_default();
        Answers { all: sum.all - then.all, errors: sum.errors - then.errors }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_count_only_from_the_time_that_the_node_can_serve() {
        let (metrics, mut counts) = (Metrics::new(), ResponseCounts::default());
        let mut errors_after_one_more = |secs, can_serve| {
            metrics.api_answers_total.inc(["5xx"]);
            let now = BootTime::default() + Duration::from_secs(secs);
            counts.recent(&metrics, now, can_serve).errors
        };
        let rounds = [(0, false), (1, false), (2, true), (3, true), (4, true), (64, true)];
        assert_eq!(rounds.map(|(secs, can)| errors_after_one_more(secs, can)), [0, 0, 0, 1, 2, 1]);
    }
}
