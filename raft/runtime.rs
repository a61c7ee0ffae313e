//! The async runtime for openraft: tokio, with randomness that a simulation can control.
//!
//! Production and simulation use the same type, so both run the same code. openraft uses randomness only for election
//! timeouts. Inside [`seeded`], a task and the tasks that it spawns each have their own derived seed, so a run is
//! reproducible. Outside, randomness comes from the operating system.

use cryptorun_platform::random::{OsRandom, Random};
use openraft::type_config::AsyncRuntime;
use openraft_rt::OptionalSend;
use openraft_rt_tokio::TokioRuntime;
use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::time::Duration;

tokio::task_local! {
    static SEED: Cell<u64>;
}

/// Step sizes of two separate pseudo-random sequences: one for a task's own numbers, and one for the seeds of its child
/// tasks.
const OWN_SEQUENCE_STEP: u64 = 0x9E37_79B9_7F4A_7C15;
const CHILD_SEED_STEP: u64 = 0x6A09_E667_F3BC_C909;

fn mix(seed: u64, step: u64) -> u64 {
    let mut z = seed.wrapping_add(step);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Derives a seed for a child task, or returns `None` if this task is not seeded.
fn child_seed() -> Option<u64> {
    SEED.try_with(|seed| {
        let now = seed.get();
        seed.set(mix(now, OWN_SEQUENCE_STEP));
        mix(now, CHILD_SEED_STEP)
    })
    .ok()
}

/// Runs a future, and every task that openraft or [`spawn`] starts from it, on seeded randomness.
pub async fn seeded<F: Future>(seed: u64, future: F) -> F::Output {
    SEED.scope(Cell::new(seed), future).await
}

/// Starts a task that inherits the caller's seeded randomness.
pub fn spawn<F>(future: F) -> tokio::task::JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    match child_seed() {
        Some(seed) => tokio::spawn(SEED.scope(Cell::new(seed), future)),
        None => tokio::spawn(future),
    }
}

/// A pseudo-random number generator, seeded by [`AsyncRuntime::thread_rng`].
#[derive(Debug)]
pub struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(OWN_SEQUENCE_STEP);
        mix(self.0, 0)
    }
}

impl rand_core::TryRng for Rng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok((self.next() >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.next())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        for chunk in bytes.chunks_mut(8) {
            let number = self.next().to_le_bytes();
            chunk.copy_from_slice(&number[..chunk.len()]);
        }
        Ok(())
    }
}

/// The tokio runtime with seedable randomness.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = Rng;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Rng {
        Rng(child_seed().unwrap_or_else(|| OsRandom.next_u64()))
    }

    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        TokioRuntime::spawn_blocking(work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_core::Rng as _;

    async fn draw_random_numbers() -> (u64, u64) {
        let child = spawn(async { Runtime::thread_rng().next_u64() });
        (Runtime::thread_rng().next_u64(), child.await.expect("the child ends"))
    }

    #[tokio::test]
    async fn seeded_runs_repeat_and_child_tasks_get_different_numbers() {
        let (first, again) =
            (seeded(7, draw_random_numbers()).await, seeded(7, draw_random_numbers()).await);
        assert_eq!(first, again);
        assert_ne!(first.0, first.1);
        assert_ne!(first, seeded(8, draw_random_numbers()).await);
    }

    #[tokio::test]
    async fn unseeded_runs_differ() {
        assert_ne!(draw_random_numbers().await, draw_random_numbers().await);
    }
}
