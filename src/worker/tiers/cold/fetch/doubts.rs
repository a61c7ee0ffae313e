//! The minutes that a venue's responses have left unproven. Each response's are requested again with a backoff of
//! their own, so that an odd candle delays neither other pages nor candles that are merely late.

use super::progress::{ATTEMPTS_MAX, REFUSAL_RETRY_MAX, RETRY_FIRST};
use crate::ingest::candles::UnusableCandle;
use crate::ingest::ids::MinuteSet;
use cryptorun_platform::backoff::exponential_delay;
use tokio::time::Instant;

/// The doubts about one source and interval.
#[derive(Default)]
pub(super) struct Doubts(Vec<Doubt>);

pub(super) struct Doubt {
    pub minutes: MinuteSet,
    pub unusable: Option<UnusableCandle>,
    attempts: u32,
    retry_at: Instant,
}

impl Doubts {
    /// Records that a response for the `wanted` minutes has left the `unproven` ones.
    pub fn record(
        &mut self,
        wanted: &MinuteSet,
        unproven: MinuteSet,
        unusable: Option<UnusableCandle>,
    ) {
        let repeated = self.0.iter().filter(|it| !it.minutes.within(&unproven).is_empty());
        let attempts = repeated.map(|it| it.attempts).max().unwrap_or(0);
        self.0.iter_mut().for_each(|it| it.minutes = it.minutes.without(wanted));
        let retry_at = Instant::now() + exponential_delay(RETRY_FIRST, attempts, REFUSAL_RETRY_MAX);
        self.0.push(Doubt { minutes: unproven, unusable, attempts: attempts + 1, retry_at });
        self.0.retain(|it| !it.minutes.is_empty());
    }

    pub fn iter(&self) -> impl Iterator<Item = &Doubt> {
        self.0.iter()
    }
}

impl Doubt {
    pub fn is_due(&self) -> bool {
        self.retry_at <= Instant::now()
    }

    /// Returns whether the minutes have been requested so often that they count as omitted.
    pub fn is_abandoned(&self) -> bool {
        self.attempts >= ATTEMPTS_MAX
    }
}
