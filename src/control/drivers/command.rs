//! A program of this machine: the notice on its standard input, the most of it in its environment.

use super::DeliveryError;
use std::fmt;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// The last of what it complained of is worth a line.
const SAID_MAX: usize = 200;
/// The end of what it printed is worth a place in the log.
const PRINTED_MAX: usize = 2048;
/// What it started and left behind may hold its output open for as long as it likes.
const LEFT_OPEN_MAX: Duration = Duration::from_millis(200);
/// As our own programs say no.
const REFUSED: i32 = 3;

/// Runs it; exit 0 took it. Ended with the call: whoever drops this kills it. Of one that failed the log has
/// what it printed.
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
    let (mut stdout, mut stderr) = (Printed::default(), Printed::default());
    let status = {
        let told = async {
            if let Some(mut input) = input {
                // It may not want to know: its exit code says whether it told anybody.
                let _ = input.write_all(body.as_bytes()).await;
            }
        };
        let talk = async { tokio::join!(told, stdout.take(out), stderr.take(err)) };
        tokio::pin!(talk);
        tokio::select! {
            status = child.wait() => {
                let _ = tokio::time::timeout(LEFT_OPEN_MAX, &mut talk).await;
                status
            }
            _ = &mut talk => child.wait().await,
        }
    }
    .map_err(failed)?;
    if status.success() {
        return Ok(());
    }
    tracing::warn!(program, %status, %stdout, %stderr, "a program failed");
    let said = stderr.last_line().or_else(|| stdout.last_line());
    let said = said.map(|said| format!(": {said}")).unwrap_or_default();
    let why = format!("{program} ended with {status}{said}");
    Err(match status.code() {
        Some(REFUSED) => DeliveryError::Refused(why),
        _ => DeliveryError::Failed(why),
    })
}

/// The end of what a program printed, with every control character made visible.
#[derive(Default)]
struct Printed {
    end: Vec<u8>,
    more: bool,
}

impl Printed {
    /// Reads until it is closed: who is not read from stands still.
    async fn take(&mut self, from: Option<impl AsyncRead + Unpin>) {
        let Some(mut from) = from else { return };
        let mut piece = [0; 4096];
        while let Ok(read @ 1..) = from.read(&mut piece).await {
            self.end.extend_from_slice(&piece[..read]);
            let over = self.end.len().saturating_sub(PRINTED_MAX);
            self.more |= over > 0;
            self.end.drain(..over);
        }
    }

    /// What a person would read first.
    fn last_line(&self) -> Option<String> {
        let text = String::from_utf8_lossy(&self.end);
        let line = text.lines().map(str::trim).rfind(|line| !line.is_empty())?;
        Some(visible(line).chars().take(SAID_MAX).collect())
    }
}

impl fmt::Display for Printed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.end);
        write!(f, "{}{}", if self.more { "…" } else { "" }, visible(text.trim_end()))
    }
}

/// `\n` for a line's end, `\u{1b}` for what would move a terminal's cursor.
fn visible(text: &str) -> String {
    let shown = |c: char| match c.is_control() {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    text.chars().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn printed(text: &[u8]) -> Printed {
        let mut printed = Printed::default();
        printed.take(Some(text)).await;
        printed
    }

    #[tokio::test]
    async fn what_a_program_printed_is_bounded_and_moves_no_cursor() {
        let said = printed(b"501 Not authorised\n\x1b[2J\r\n\n").await;
        assert_eq!(said.to_string(), r"501 Not authorised\n\u{1b}[2J");
        assert_eq!(said.last_line().as_deref(), Some(r"\u{1b}[2J"));
        let long = printed(&[vec![b'a'; 9000], b"the end".to_vec()].concat()).await;
        let shown = long.to_string();
        assert!(shown.starts_with("…aaa") && shown.ends_with("athe end"), "{shown}");
        assert_eq!(shown.chars().count(), PRINTED_MAX + 1);
        assert_eq!(printed(b" \n").await.last_line(), None);
    }

    #[tokio::test]
    async fn a_reason_on_standard_output_is_a_reason() {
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
    async fn neither_much_output_nor_a_process_left_behind_holds_up_a_call() {
        let folder = tempfile::tempdir().unwrap();
        let gate = folder.path().join("gate");
        // Who is left behind keeps the output open until the gate is.
        let script = format!(
            "head -c 300000 /dev/zero; mkfifo {gate}; cat {gate} >/dev/null & exit 0",
            gate = gate.display()
        );
        let argv = ["/bin/sh".to_owned(), "-c".to_owned(), script];
        run(&argv, &[], String::new()).await.unwrap();
        std::fs::write(&gate, "").unwrap();
    }
}
