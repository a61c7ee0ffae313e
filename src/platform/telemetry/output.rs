//! Writes log lines on a dedicated thread, so that a stalled reader of stderr cannot delay lease renewals or signal
//! handling.
//!
//! The queue is bounded. Lines that do not fit are dropped and counted.

use std::io::{self, Write};
use tracing::{Level, Metadata};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::fmt::MakeWriter;

const LINES_MAX: usize = 4096;

/// A writer of whole lines that never blocks.
#[derive(Clone)]
pub struct LogOutput {
    queue: NonBlocking,
    /// The syslog priority with which each line starts, if the journal reads the lines.
    priority: Option<u8>,
}

impl LogOutput {
    pub fn start(sink: impl Write + Send + 'static, is_journal: bool) -> (Self, WorkerGuard) {
        let builder = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX);
        let (queue, guard) = builder.thread_name("log").finish(sink);
        (Self { queue, priority: is_journal.then_some(priority(Level::INFO)) }, guard)
    }

    pub fn at_level(&self, level: Level) -> Self {
        Self { queue: self.queue.clone(), priority: self.priority.and(Some(priority(level))) }
    }

    pub fn dropped(&self) -> ErrorCounter {
        self.queue.error_counter()
    }
}

impl MakeWriter<'_> for LogOutput {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, meta: &Metadata<'_>) -> Self {
        self.at_level(*meta.level())
    }
}

impl Write for LogOutput {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let Some(priority) = self.priority else { return self.queue.write(text) };
        let lines: String =
            String::from_utf8_lossy(text).lines().map(|it| format!("<{priority}>{it}\n")).collect();
        self.queue.write_all(lines.as_bytes()).map(|()| text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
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
        let (output, _guard) = LogOutput::start(writer, true);
        output.at_level(Level::ERROR).write_all(b"first\n  cause\n").unwrap();
        let mut warnings = output.at_level(Level::WARN);
        (0..100_000).for_each(|_| warnings.write_all(b"more than fits\n").unwrap());
        assert!(output.dropped().dropped_lines() > 0);
        let lines: Vec<_> = BufReader::new(reader).lines().take(3).map(Result::unwrap).collect();
        assert_eq!(lines, ["<3>first", "<3>  cause", "<4>more than fits"]);
    }
}
