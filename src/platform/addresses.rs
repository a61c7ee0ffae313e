//! Staggered connection attempts to a host with several addresses, so that a dead address does not use up the whole
//! timeout.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

/// Delay before the next address is tried in parallel. Allows three transoceanic round trips for the connection and its
/// handshake.
pub const CONNECT_STAGGER: Duration = Duration::from_secs(1);

/// Returns the result of the first attempt that succeeds. The next address is tried when an attempt fails or `stagger`
/// elapses; slow attempts keep running.
///
/// # Errors
/// Returns every attempt's error in the order of failure, or an empty list if there are no addresses.
pub async fn race_addresses<T, E, F: Future<Output = Result<T, E>>>(
    addresses: impl IntoIterator<Item = SocketAddr>,
    stagger: Duration,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, Vec<E>> {
    let mut waiting = addresses.into_iter().peekable();
    let mut trying = FuturesUnordered::new();
    let mut failed = Vec::new();
    loop {
        match waiting.next() {
            Some(address) => trying.push(attempt(address)),
            None if trying.is_empty() => return Err(failed),
            None => {}
        }
        tokio::select! {
            Some(ended) = trying.next() => match ended {
                Ok(answered) => return Ok(answered),
                Err(error) => failed.push(error),
            },
            () = tokio::time::sleep(stagger), if waiting.peek().is_some() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    fn addresses(last: &[u8]) -> Vec<SocketAddr> {
        last.iter().map(|n| SocketAddr::from(([192, 0, 2, *n], 443))).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn dead_address_costs_only_the_stagger_delay() {
        let began = Instant::now();
        let found = race_addresses(addresses(&[1, 2, 3]), CONNECT_STAGGER, |address| async move {
            match address.ip().to_string().as_str() {
                "192.0.2.1" => std::future::pending().await,
                "192.0.2.2" => Err("refused"),
                _ => Ok(address),
            }
        });
        assert_eq!(found.await, Ok(addresses(&[3])[0]));
        assert_eq!(began.elapsed(), CONNECT_STAGGER, "a refusal costs nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_attempt_keeps_running_after_the_next_starts() {
        let slow = CONNECT_STAGGER * 5;
        let found = race_addresses(addresses(&[1, 2]), CONNECT_STAGGER, |address| async move {
            if address == addresses(&[2])[0] {
                std::future::pending::<()>().await;
            }
            sleep(slow).await;
            Ok::<_, ()>(address)
        });
        assert_eq!(found.await, Ok(addresses(&[1])[0]));
    }

    #[tokio::test(start_paused = true)]
    async fn every_failure_is_returned() {
        let found = race_addresses(addresses(&[1, 2]), CONNECT_STAGGER, |address| async move {
            Err::<(), _>(address)
        });
        assert_eq!(found.await, Err(addresses(&[1, 2])));
    }
}
