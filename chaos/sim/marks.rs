//! Coverage marks, which show that a run took a rare path of the product.
//!
//! A mark is a log event with a name, such as `tracing::info!(name: "superseded_tail_dropped", ...)`, so the product needs no
//! hook for tests.

use std::cell::RefCell;
use std::sync::Once;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// The names of the events that count, each with its description. They are too rare to be required of a batch.
pub const MARKS: &[(&str, &str)] = &[(
    "superseded_tail_dropped",
    "a snapshot replaced a log that ended with entries of a later term",
)];

thread_local! {
    static REACHED: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
}

/// Starts to count marks, and to print all logs if `prints_logs` is set. Only the first call has an effect.
pub fn listen(prints_logs: bool) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let is_mark = filter_fn(|event| MARKS.iter().any(|(name, _)| *name == event.name()));
        let lines = tracing_subscriber::fmt::layer().without_time().with_ansi(false);
        let logs = lines.with_writer(std::io::stderr).with_filter(LevelFilter::DEBUG);
        let counter = Counter.with_filter(is_mark);
        tracing_subscriber::registry().with(counter).with(prints_logs.then_some(logs)).init();
    });
}

/// Returns the marks that this thread has reached since the last call.
pub(crate) fn take() -> Vec<&'static str> {
    REACHED.take()
}

struct Counter;

impl<S: Subscriber> Layer<S> for Counter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        REACHED.with_borrow_mut(|reached| reached.push(event.metadata().name()));
    }
}
