//! A user's machine with an empty home folder, on which `cryptorun start --simulated` runs.

use cryptorun_core::types::time::Millis;
use cryptorun_lab::probe::{OrFail, Result, ensure, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::timeout;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);
const OUTPUT_TIMEOUT: Millis = Millis::secs(120);

pub struct Laptop {
    program: PathBuf,
    pub home: PathBuf,
}

/// A running `cryptorun start`. Dropping it kills the process, and with it its children.
pub struct Started {
    process: Child,
    pub pid: Pid,
    output: PathBuf,
}

impl Laptop {
    pub fn new(program: &Path, home: PathBuf) -> Result<Self> {
        fs::create_dir_all(&home)?;
        Ok(Self { program: program.canonicalize()?, home: home.canonicalize()? })
    }

    pub fn data_folder(&self) -> PathBuf {
        self.home.join(".local/share/cryptorun/simulated")
    }

    pub fn start(&self, options: &str) -> Result<Started> {
        let output = self.home.join(format!("start {options}.log"));
        let file = fs::File::create(&output)?;
        let mut command = self.command(&format!("start --simulated {options}"));
        let process = command.stdout(file.try_clone()?).stderr(file).spawn()?;
        let pid = process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        Ok(Started { pid: pid.or_fail("start has ended")?, process, output })
    }

    /// Runs a command that must end with `code`, and returns its standard output and its standard error.
    pub async fn run(&self, line: &str, code: i32) -> Result<(String, String)> {
        let output = timeout(COMMAND_TIMEOUT, self.command(line).output()).await??;
        let [out, error] =
            [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        let is_expected = output.status.code() == Some(code);
        ensure(is_expected, format!("{line}: {}\n{out}{error}", output.status))?;
        Ok((out, error))
    }

    pub async fn json<T: DeserializeOwned>(&self, line: &str) -> Result<T> {
        Ok(serde_json::from_str(&self.run(&format!("{line} -o json"), 0).await?.0)?)
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(line.split_whitespace()).current_dir(&self.home);
        command.env_clear().env("HOME", &self.home).env("USER", "ana");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }
}

impl Started {
    /// Waits until `count` printed lines begin with `prefix`, and returns the rest of the last one.
    pub async fn printed(&self, prefix: &str, count: usize) -> Result<String> {
        wait_for(&format!("the line '{prefix}'"), OUTPUT_TIMEOUT, async || {
            let text = fs::read_to_string(&self.output)?;
            let rest = text.lines().filter_map(|line| line.strip_prefix(prefix)).nth(count - 1);
            rest.map(str::to_owned).or_fail(&text)
        })
        .await
    }

    /// Returns the child processes by their first argument, such as `worker`.
    pub fn children(&self) -> Result<BTreeMap<String, Pid>> {
        let child = |entry: fs::DirEntry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            running_parent(pid).filter(|parent| *parent == self.pid.as_raw_nonzero().get())?;
            let arguments = fs::read_to_string(entry.path().join("cmdline")).ok()?;
            Some((arguments.split('\0').nth(1)?.to_owned(), pid))
        };
        Ok(fs::read_dir("/proc")?.flatten().filter_map(child).collect())
    }

    /// Sends a signal, waits until the process and all its children have ended, and returns its exit code.
    pub async fn stop(mut self, signal: Signal) -> Result<Option<i32>> {
        let children = self.children()?;
        ensure(children.len() == 4, format!("the children are {children:?}"))?;
        kill_process(self.pid, signal)?;
        let status = timeout(COMMAND_TIMEOUT, self.process.wait()).await??;
        wait_for("the end of its children", Millis::secs(10), async || {
            let left: Vec<_> =
                children.iter().filter(|(_, pid)| running_parent(**pid).is_some()).collect();
            ensure(left.is_empty(), format!("{left:?}"))
        })
        .await?;
        Ok(status.code())
    }
}

/// Returns the parent of a process, unless the process has ended.
fn running_parent(pid: Pid) -> Option<i32> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.next().filter(|state| !matches!(*state, "Z" | "X"))?;
    fields.next()?.parse().ok()
}
