//! Staggered connection attempts to a host with several addresses, so that a dead address does not use up the whole
//! timeout.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

/// Delay before the next address is tried in parallel. Allows three transoceanic round trips for the connection and its
/// handshake.
pub const HEAD_START: Duration = Duration::from_secs(1);

/// Returns the result of the first attempt that succeeds. The next address is tried when an attempt fails or `stagger`
/// elapses; slow attempts keep running.
///
/// # Errors
/// Returns every attempt's error in the order of failure, or an empty list if there are no addresses.
pub async fn first_to_answer<T, E, F: Future<Output = Result<T, E>>>(
    addresses: impl IntoIterator<Item = SocketAddr>,
    head_start: Duration,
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
            () = tokio::time::sleep(head_start), if waiting.peek().is_some() => {}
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
    async fn a_dead_address_costs_its_head_start_and_not_the_whole_limit() {
        let began = Instant::now();
        let found = first_to_answer(addresses(&[1, 2, 3]), HEAD_START, |address| async move {
            match address.ip().to_string().as_str() {
                "192.0.2.1" => std::future::pending().await,
                "192.0.2.2" => Err("refused"),
                _ => Ok(address),
            }
        });
        assert_eq!(found.await, Ok(addresses(&[3])[0]));
        assert_eq!(began.elapsed(), HEAD_START, "a refusal costs nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_address_is_not_given_up_for_one_that_does_not_answer() {
        let slow = HEAD_START * 5;
        let found = first_to_answer(addresses(&[1, 2]), HEAD_START, |address| async move {
            if address == addresses(&[2])[0] {
                std::future::pending::<()>().await;
            }
            sleep(slow).await;
            Ok::<_, ()>(address)
        });
        assert_eq!(found.await, Ok(addresses(&[1])[0]));
    }

    #[tokio::test(start_paused = true)]
    async fn every_failure_is_told() {
        let found = first_to_answer(addresses(&[1, 2]), HEAD_START, |address| async move {
            Err::<(), _>(address)
        });
        assert_eq!(found.await, Err(addresses(&[1, 2])));
    }
}
