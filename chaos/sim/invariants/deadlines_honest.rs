//! Invariant: a holder's deadline is counted from before the first attempt of a renewal was sent. A late response
//! shortens a lease, and a retry never extends it.
//!
//! Send times are observed on the network, not taken from the session client.

use super::{Context, Event, Invariant, Violation};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Default)]
pub struct DeadlinesCountFromSend {
    /// The session, sequence number and first send time of each worker's newest renewal.
    newest_renewals: BTreeMap<u64, (String, u64, Duration)>,
    /// How long a holder may act after sending a renewal, under the cluster's initial timing.
    holder_span: Option<Duration>,
}

impl Invariant for DeadlinesCountFromSend {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::Applied { seen, .. } if self.holder_span.is_none() => {
                let timing = seen.machine.timing();
                self.holder_span = timing.map(|timing| timing.holder_span().to_duration());
                Ok(())
            }
            Event::RenewalSent { worker, session, seq } => {
                let known = self.newest_renewals.get(worker);
                if known.is_none_or(|(of, n, _)| of != session || n < seq) {
                    self.newest_renewals
                        .insert(*worker, ((*session).to_owned(), *seq, context.now));
                }
                Ok(())
            }
            Event::HoldsLease { worker, token, until } => {
                let Some((_, seq, sent)) = self.newest_renewals.get(worker) else { return Ok(()) };
                let Some(span) = self.holder_span else { return Ok(()) };
                // Allow for a holder's clock that is slow within the tolerance, and for changes of its rate.
                let latest = *sent + span + span / 100 + Duration::from_millis(30);
                if *until <= latest {
                    return Ok(());
                }
                Err(format!(
                    "{worker} holds {token} until {until:?}; renewal {seq} first left at {sent:?}"
                ))
            }
            _ => Ok(()),
        }
    }
}
