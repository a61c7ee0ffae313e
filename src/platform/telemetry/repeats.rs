//! Rate limiting per log statement. Debug and trace lines are not limited.

use crate::lock;
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

const WINDOW: Duration = Duration::from_secs(60);
/// Maximum log lines per window from one log statement with identical field values.
const IDENTICAL_LINES_MAX: u32 = 5;
/// Maximum log lines per window from one log statement, whatever their field values.
const STATEMENT_LINES_MAX: u32 = 100;

/// A `tracing` layer that suppresses repeated log lines. Clones share their counts.
#[derive(Clone, Default)]
pub struct RepeatLimiter(Arc<Mutex<BTreeMap<&'static str, Window>>>);

/// Counts of the lines that one log statement has written and suppressed since `start`.
struct Window {
    start: Instant,
    written: BTreeMap<String, u32>,
    suppressed: u64,
    last_suppressed: String,
}

impl RepeatLimiter {
    /// Closes expired windows, and logs how many lines each one suppressed.
    pub fn report(&self) {
        for (lines, last) in self.end_windows(Instant::now()) {
            tracing::warn!(lines, last, "suppressed repeated log lines");
        }
    }

    fn end_windows(&self, now: Instant) -> Vec<(u64, String)> {
        let mut windows = lock(&self.0);
        let ended = windows.extract_if(.., |_, it| now.duration_since(it.start) >= WINDOW);
        ended.map(|(_, it)| (it.suppressed, it.last_suppressed)).filter(|it| it.0 > 0).collect()
    }

    fn should_log(&self, statement: &'static str, values: String) -> bool {
        let mut windows = lock(&self.0);
        let window = windows.entry(statement).or_insert_with(|| Window {
            start: Instant::now(),
            written: BTreeMap::new(),
            suppressed: 0,
            last_suppressed: String::new(),
        });
        let is_admitted =
            window.written.get(&values).is_none_or(|count| *count < IDENTICAL_LINES_MAX)
                && window.written.values().sum::<u32>() < STATEMENT_LINES_MAX;
        if is_admitted {
            *window.written.entry(values).or_default() += 1;
        } else {
            (window.suppressed, window.last_suppressed) = (window.suppressed + 1, values);
        }
        is_admitted
    }
}

impl<S: Subscriber> Layer<S> for RepeatLimiter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if *event.metadata().level() > Level::INFO {
            return true;
        }
        let mut values = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let _ = match field.name() {
                "message" => write!(values, "{value:?}"),
                name => write!(values, " {name}={value:?}"),
            };
        });
        // The name of a `tracing` event contains the file and line, so it identifies the log statement.
        self.should_log(event.metadata().name(), values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_limited_counted_and_allowed_again_in_the_next_window() {
        let repeats = RepeatLimiter::default();
        let admitted = |statement, values: fn(u32) -> String| {
            (0..300).filter(|n| repeats.should_log(statement, values(*n))).count()
        };
        assert_eq!(admitted("same", |_| "refused".into()), 5);
        assert_eq!(admitted("varied", |n| format!("pair={n}")), 100);
        assert_eq!(
            repeats.end_windows(Instant::now() + WINDOW),
            [(295, "refused".to_owned()), (200, "pair=299".to_owned())]
        );
        assert_eq!(admitted("same", |_| "refused".into()), 5);
    }
}
