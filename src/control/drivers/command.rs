//! Command driver: runs a local program with the notice on stdin and its main fields in the environment.

use super::DeliveryError;
use std::fmt;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// Maximum number of characters of the program's last output line that an error quotes.
const ERROR_LINE_CHARS_MAX: usize = 200;
/// Number of trailing bytes of each output stream that are kept for the log.
const OUTPUT_BYTES_MAX: usize = 2048;
/// How long to keep reading after the program exits. A child process may keep the pipes open indefinitely.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// The exit code that means "refused", as in cryptorun's own commands.
const REFUSED_EXIT_CODE: i32 = 3;

/// Runs the program, and logs its output if it exits with an error. Dropping the future kills the program.
pub(crate) async fn run(
    argv: &[String],
    variables: &[(&'static str, String)],
    body: String,
) -> Result<(), DeliveryError> {
    let Some((program, args)) = argv.split_first() else {
        return Err("names no program".to_owned().into());
    };
    let failed = |error: std::io::Error| format!("{program}: {error}");
    let mut child = Command::new(program)
        .args(args)
        .envs(variables.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    let (input, out, err) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (mut stdout, mut stderr) = (OutputTail::default(), OutputTail::default());
    let status = {
        let write_input = async {
            if let Some(mut input) = input {
                // The program need not read its input. Only its exit code decides whether the delivery succeeded.
                let _ = input.write_all(body.as_bytes()).await;
            }
        };
        let pipe_io =
            async { tokio::join!(write_input, stdout.read_from(out), stderr.read_from(err)) };
        tokio::pin!(pipe_io);
        tokio::select! {
            status = child.wait() => {
                let _ = tokio::time::timeout(OUTPUT_DRAIN_TIMEOUT, &mut pipe_io).await;
                status
            }
            _ = &mut pipe_io => child.wait().await,
        }
    }
    .map_err(failed)?;
    if status.success() {
        return Ok(());
    }
    tracing::warn!(program, %status, %stdout, %stderr, "a program failed");
    let output = stderr.last_line().or_else(|| stdout.last_line());
    let output = output.map(|output| format!(": {output}")).unwrap_or_default();
    let why = format!("{program} ended with {status}{output}");
    Err(match status.code() {
        Some(REFUSED_EXIT_CODE) => DeliveryError::Refused(why),
        _ => DeliveryError::Failed(why),
    })
}

/// The tail of a program's output, displayed with control characters escaped.
#[derive(Default)]
struct OutputTail {
    end: Vec<u8>,
    is_truncated: bool,
}

impl OutputTail {
    /// Reads until the stream closes, because a full pipe would block the program.
    async fn read_from(&mut self, from: Option<impl AsyncRead + Unpin>) {
        let Some(mut from) = from else { return };
        let mut piece = [0; 4096];
        while let Ok(read @ 1..) = from.read(&mut piece).await {
            self.end.extend_from_slice(&piece[..read]);
            let over = self.end.len().saturating_sub(OUTPUT_BYTES_MAX);
            self.is_truncated |= over > 0;
            self.end.drain(..over);
        }
    }

    /// Returns the last non-empty line, escaped and truncated.
    fn last_line(&self) -> Option<String> {
        let text = String::from_utf8_lossy(&self.end);
        let line = text.lines().map(str::trim).rfind(|line| !line.is_empty())?;
        Some(escape_control_chars(line).chars().take(ERROR_LINE_CHARS_MAX).collect())
    }
}

impl fmt::Display for OutputTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.end);
        let ellipsis = if self.is_truncated { "…" } else { "" };
        write!(f, "{ellipsis}{}", escape_control_chars(text.trim_end()))
    }
}

/// Escapes control characters, so that the text stays on one line and cannot control a terminal.
fn escape_control_chars(text: &str) -> String {
    let shown = |c: char| match c.is_control() {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    text.chars().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn printed(text: &[u8]) -> OutputTail {
        let mut printed = OutputTail::default();
        printed.read_from(Some(text)).await;
        printed
    }

    #[tokio::test]
    async fn program_output_is_truncated_and_escaped() {
        let output = printed(b"501 Not authorised\n\x1b[2J\r\n\n").await;
        assert_eq!(output.to_string(), r"501 Not authorised\n\u{1b}[2J");
        assert_eq!(output.last_line().as_deref(), Some(r"\u{1b}[2J"));
        let long = printed(&[vec![b'a'; 9000], b"the end".to_vec()].concat()).await;
        let shown = long.to_string();
        assert!(shown.starts_with("…aaa") && shown.ends_with("athe end"), "{shown}");
        assert_eq!(shown.chars().count(), OUTPUT_BYTES_MAX + 1);
        assert_eq!(printed(b" \n").await.last_line(), None);
    }

    #[tokio::test]
    async fn error_quotes_stderr_or_else_stdout() {
        let run = |script: &str| {
            let argv = ["/bin/sh", "-c", script].map(str::to_owned);
            async move { run(&argv, &[], String::new()).await.map_err(|why| why.to_string()) }
        };
        let why = run("echo 501 Not authorised; exit 1").await;
        assert_eq!(why, Err("/bin/sh ended with exit status: 1: 501 Not authorised".to_owned()));
        let why = run("echo asking; echo no modem >&2; exit 1").await;
        assert_eq!(why, Err("/bin/sh ended with exit status: 1: no modem".to_owned()));
    }

    #[tokio::test]
    async fn large_output_and_background_process_do_not_block_delivery() {
        let folder = tempfile::tempdir().unwrap();
        let gate = folder.path().join("gate");
        // The background process keeps stdout open until the test writes to the FIFO.
        let script = format!(
            "head -c 300000 /dev/zero; mkfifo {gate}; cat {gate} >/dev/null & exit 0",
            gate = gate.display()
        );
        let argv = ["/bin/sh".to_owned(), "-c".to_owned(), script];
        run(&argv, &[], String::new()).await.unwrap();
        std::fs::write(&gate, "").unwrap();
    }
}
