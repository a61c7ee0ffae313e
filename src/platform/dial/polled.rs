//! A TCP stream that is polled at a fixed interval instead of waking its task on readiness.
//!
//! A venue sends hundreds of small messages per second. Waking for each one costs more than reading it, so they are
//! read in batches.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};
use std::time::{self, Duration};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::poll_proceed;
use tokio::time::{Instant, Sleep, sleep_until};

pub struct PolledStream {
    socket: TcpStream,
    reads: PollTimer,
    writes: PollTimer,
}

/// Retry timer for one direction of the socket. After `WouldBlock`, it delays the next attempt until the next poll
/// tick.
struct PollTimer {
    interval: Duration,
    pause: Pin<Box<Sleep>>,
    is_paused: bool,
}

impl PolledStream {
    /// # Errors
    /// The socket cannot be deregistered from the runtime.
    pub fn new(socket: tokio::net::TcpStream, interval: Duration) -> io::Result<Self> {
        // The socket stays non-blocking, so a read with no data returns immediately.
        let (reads, writes) = (PollTimer::new(interval), PollTimer::new(interval));
        Ok(Self { socket: socket.into_std()?, reads, writes })
    }
}

/// Returns the time until the next poll tick. Ticks are aligned across the process, so that it wakes once for all
/// sockets.
fn until_next_tick(interval: Duration) -> Duration {
    static FIRST_TICK: LazyLock<time::Instant> = LazyLock::new(time::Instant::now);
    let since = FIRST_TICK.elapsed().as_nanos() % interval.as_nanos().max(1);
    interval.saturating_sub(Duration::from_nanos(u64::try_from(since).unwrap_or(0)))
}

impl PollTimer {
    fn new(interval: Duration) -> Self {
        Self { interval, pause: Box::pin(sleep_until(Instant::now())), is_paused: false }
    }

    fn attempt<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut act: impl FnMut() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        // Use Tokio's cooperative budget, so that a peer that sends constantly cannot starve other tasks.
        let turn = ready!(poll_proceed(cx));
        loop {
            if self.is_paused {
                ready!(self.pause.as_mut().poll(cx));
                self.is_paused = false;
            }
            match act() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.pause.as_mut().reset(Instant::now() + until_next_tick(self.interval));
                    self.is_paused = true;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                done => {
                    turn.made_progress();
                    return Poll::Ready(done);
                }
            }
        }
    }
}

impl AsyncRead for PolledStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { socket, reads, .. } = self.get_mut();
        let read = ready!(reads.attempt(cx, || socket.read(to.initialize_unfilled())))?;
        to.advance(read);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PolledStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, writes, .. } = self.get_mut();
        writes.attempt(cx, || socket.write(from))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, writes, .. } = self.get_mut();
        writes.attempt(cx, || socket.write_vectored(from))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.socket.shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    /// Echoes more data than the socket buffers hold, then checks that shutdown ends the stream.
    #[tokio::test]
    async fn large_write_is_echoed_intact_until_eof() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let echo = tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            let (mut from, mut to) = socket.split();
            tokio::io::copy(&mut from, &mut to).await.unwrap()
        });
        let socket = TcpStream::connect(to).await.unwrap();
        let (mut from, mut to) =
            tokio::io::split(PolledStream::new(socket, Duration::from_millis(1)).unwrap());
        let sent: Vec<u8> = (0..4_000_000u32).map(|n| (n % 251) as u8).collect();
        let all = sent.clone();
        let write = async move {
            to.write_all(&all).await.unwrap();
            to.shutdown().await.unwrap();
        };
        let mut back = Vec::new();
        let (_, read) = tokio::join!(write, from.read_to_end(&mut back));
        assert_eq!(read.unwrap(), sent.len());
        assert!(back == sent, "the echoed bytes differ");
        assert_eq!(echo.await.unwrap(), sent.len() as u64);
    }
}
