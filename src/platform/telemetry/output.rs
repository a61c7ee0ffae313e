//! Writes log lines on a dedicated thread, so that a stalled reader of stderr cannot delay lease renewals or signal
//! handling.
//!
//! The queue is bounded. Lines that do not fit are dropped and counted.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tracing::Level;

const LINES_MAX: usize = 4096;
/// How often the logging thread reports suppressed and dropped lines while it is idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct LogOutput {
    queue: mpsc::SyncSender<Message>,
    dropped: Arc<AtomicU64>,
    /// Whether lines start with their syslog priority.
    is_journal: bool,
}

enum Message {
    Text(String),
    Flush(mpsc::Sender<()>),
}

impl LogOutput {
    /// Starts the thread. It calls `housekeeping` whenever the queue is empty, and at least every five seconds.
    pub fn start(
        mut sink: impl Write + Send + 'static,
        is_journal: bool,
        housekeeping: impl Fn() + Send + 'static,
    ) -> io::Result<Self> {
        let (queue, messages) = mpsc::sync_channel(LINES_MAX);
        let output = Self { queue, dropped: Arc::default(), is_journal };
        let dropped = Arc::clone(&output.dropped);
        std::thread::Builder::new().name("log".into()).spawn(move || {
            loop {
                let message = messages.try_recv().or_else(|_| {
                    housekeeping();
                    if let lines @ 1.. = dropped.swap(0, Ordering::Relaxed) {
                        tracing::warn!(
                            lines,
                            "dropped log lines because stderr was not being read"
                        );
                    }
                    messages.recv_timeout(IDLE_INTERVAL)
                });
                match message {
                    // There is nowhere to report that logging failed.
                    Ok(Message::Text(text)) => drop(sink.write_all(text.as_bytes())),
                    Ok(Message::Flush(done)) => drop(done),
                    Err(mpsc::RecvTimeoutError::Timeout) => {}
                    Err(mpsc::RecvTimeoutError::Disconnected) => return,
                }
            }
        })?;
        Ok(output)
    }

    /// Queues whole lines. Never blocks.
    pub fn write(&self, level: Level, text: &str) {
        let text = match self.is_journal {
            true => text.lines().map(|line| format!("<{}>{line}\n", priority(level))).collect(),
            false => text.to_owned(),
        };
        if self.queue.try_send(Message::Text(text)).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until the queued lines are written, or until `timeout` has passed.
    pub fn flush(&self, timeout: Duration) {
        let (done, waiting) = mpsc::channel();
        if self.queue.try_send(Message::Flush(done)).is_ok() {
            let _ = waiting.recv_timeout(timeout);
        }
    }
}

/// Returns whether stderr is the stream that systemd names in `JOURNAL_STREAM`.
pub fn stderr_is_journal() -> bool {
    let own = rustix::fs::fstat(io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    own.is_ok_and(|own| std::env::var("JOURNAL_STREAM") == Ok(own))
}

fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    #[test]
    fn a_stalled_reader_blocks_no_writer_and_journal_lines_have_priorities() {
        let (reader, writer) = io::pipe().unwrap();
        let output = LogOutput::start(writer, true, || ()).unwrap();
        output.write(Level::ERROR, "first\n  cause\n");
        (0..100_000)
            .for_each(|_| output.write(Level::WARN, "more than the pipe and the queue hold\n"));
        output.flush(Duration::from_millis(1));
        drop(output);
        let lines: Vec<String> = BufReader::new(reader).lines().map(Result::unwrap).collect();
        assert_eq!(lines[..2], ["<3>first", "<3>  cause"]);
        assert!(lines[2].starts_with("<4>more") && lines.len() < 100_000);
    }
}
