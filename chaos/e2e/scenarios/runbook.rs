//! Executes the console blocks of the runbooks in `docs/runbooks/`, and checks their exit codes and output.
//!
//! A block starts with ```` ```console ````, optionally followed by a user (`as ben`; default ana) and a place (`on
//! us-west-2`, `on each node`, `on each process`, `on each person`; default the operator's workstation).
//!
//! Lines that start with `$ ` run in `sh`, except for `systemctl`, which goes to the lab's supervisor. A trailing ` #
//! exit 6` sets the expected exit code (default 0). The lines below a command must appear in its output, in order; `…`
//! matches any text.

use crate::verdict::Verdicts;
use crate::world::{ScenarioError, World, now, since};
use cryptorun_lab::demo::layout::{CLUSTER, REGIONS, Site, TRUST_DOMAIN, USERS};
use cryptorun_lab::protocol::{KillSignal, ProcessState, ProcessStatus};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

/// The time limit for one command, including any waiting that it does.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(150);
/// How long `systemctl` waits for a process to stop or start.
const UNIT_TIMEOUT: Duration = Duration::from_secs(20);
const WILDCARD: char = '…';

/// A section of a runbook.
pub struct Runbook {
    name: String,
    console_blocks: Vec<Block>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Block {
    user: String,
    place: Place,
    commands: Vec<Command>,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Workstation,
    Region(String),
    EachNode,
    EachProcess,
    EachUser,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Command {
    text: String,
    exit_code: i32,
    expected_output: Vec<String>,
}

impl Runbook {
    /// Parses the commands between the `##` heading and the next `##` heading.
    pub fn section(name: &str, text: &str, heading: &str) -> Result<Self, ScenarioError> {
        let whole = format!("\n{text}");
        let begin = format!("\n## {heading}\n");
        let from = whole
            .find(&begin)
            .ok_or_else(|| ScenarioError::new(format!("{name} has no section '{heading}'")))?;
        let rest = &whole[from + begin.len()..];
        let section = rest.find("\n## ").map_or(rest, |end| &rest[..end]);
        let name = format!("{name}, {heading}");
        let console_blocks = parse_blocks(section)
            .map_err(|error| ScenarioError::new(format!("{name}: {error}")))?;
        Ok(Self { name, console_blocks })
    }

    /// Runs all commands. The first unexpected exit code or output fails the check and stops the section.
    pub async fn follow(
        &self,
        world: &World,
        variables: &BTreeMap<&str, String>,
        verdicts: &mut Verdicts,
    ) -> Result<(), ScenarioError> {
        let mut executed = 0;
        let begun = now();
        for block in &self.console_blocks {
            for shell in shells_for(world, block, variables)? {
                for command in &block.commands {
                    shell.run(command).await.inspect_err(|error| {
                        verdicts.check(&self.name, false, format!("$ {}: {error}", command.text));
                    })?;
                    executed += 1;
                }
            }
        }
        let text = format!("{executed} commands behaved as documented, in {}", since(begun));
        verdicts.check(&self.name, executed > 0, text);
        Ok(())
    }
}

fn parse_blocks(section: &str) -> Result<Vec<Block>, String> {
    let mut blocks = Vec::new();
    let mut lines = section.lines();
    while let Some(line) = lines.next() {
        let Some(words) = line.trim().strip_prefix("```console") else { continue };
        let mut block = parse_block_header(words)?;
        for line in lines.by_ref().take_while(|line| line.trim() != "```") {
            match (line.trim().strip_prefix("$ "), block.commands.last_mut()) {
                (Some(text), _) => block.commands.push(parse_command(text)?),
                (None, Some(last)) => last.expected_output.push(line.trim().to_owned()),
                (None, None) => return Err(format!("'{line}' comes before any command")),
            }
        }
        blocks.push(block);
    }
    Ok(blocks)
}

fn parse_block_header(words: &str) -> Result<Block, String> {
    let mut block = Block { user: "ana".to_owned(), ..Block::default() };
    let mut words = words.split_whitespace();
    while let Some(word) = words.next() {
        let next = words.next().ok_or_else(|| format!("'{word}' needs an argument"))?;
        match (word, next) {
            ("as", who) => block.user = who.to_owned(),
            ("on", "each") => match words.next() {
                Some("node") => block.place = Place::EachNode,
                Some("process") => block.place = Place::EachProcess,
                Some("person") => block.place = Place::EachUser,
                other => return Err(format!("unknown target after 'on each': {other:?}")),
            },
            ("on", region) if REGIONS.contains(&region) => {
                block.place = Place::Region(region.to_owned());
            }
            _ => return Err(format!("'{word} {next}' is not a valid user or place")),
        }
    }
    Ok(block)
}

fn parse_command(text: &str) -> Result<Command, String> {
    let (text, exit_code) = match text.rsplit_once(" # exit ") {
        None => (text, 0),
        Some((text, code)) => {
            (text, code.trim().parse().map_err(|_| format!("'{code}' is not an exit code"))?)
        }
    };
    Ok(Command { text: text.trim().to_owned(), exit_code, expected_output: Vec::new() })
}

/// The environment in which one user runs commands on one host.
struct Shell<'a> {
    world: &'a World,
    env: BTreeMap<String, String>,
    /// Maps systemd unit names on this host to the lab's processes.
    units: BTreeMap<&'static str, String>,
}

fn shells_for<'a>(
    world: &'a World,
    block: &Block,
    variables: &BTreeMap<&str, String>,
) -> Result<Vec<Shell<'a>>, ScenarioError> {
    let workstation = Shell::new(world, &block.user, variables);
    Ok(match &block.place {
        Place::Workstation => vec![workstation],
        Place::Region(region) => vec![workstation.on_host(world.site(region)?)],
        Place::EachNode => {
            world.lab.sites.iter().map(|site| workstation.clone().on_host(site)).collect()
        }
        Place::EachUser => USERS
            .map(|person| {
                let id = spiffe_id(&format!("person/us-east-1/{person}"));
                workstation.clone().with_identity("", &world.lab.identity_folder(person), id)
            })
            .into(),
        Place::EachProcess => world
            .lab
            .sites
            .iter()
            .flat_map(|site| {
                let at = workstation.clone().on_host(site);
                let worker = at.clone().with_identity(
                    "cryptorun-worker",
                    &world.lab.identity_folder(&site.worker_process_name()),
                    spiffe_id(&format!("worker/{}/w-{}", site.name, site.name)),
                );
                [at, worker]
            })
            .collect(),
    })
}

/// Returns the full SPIFFE ID of a lab identity.
fn spiffe_id(rest: &str) -> String {
    format!("spiffe://{TRUST_DOMAIN}/cryptorun/{CLUSTER}/{rest}")
}

impl Clone for Shell<'_> {
    fn clone(&self) -> Self {
        Self { world: self.world, env: self.env.clone(), units: self.units.clone() }
    }
}

impl<'a> Shell<'a> {
    fn new(world: &'a World, who: &str, variables: &BTreeMap<&str, String>) -> Self {
        let identity = world.lab.identity_folder(who);
        let file = |name: &str| identity.join(name).display().to_string();
        let endpoints: Vec<String> =
            world.lab.sites.iter().map(|site| site.node_api.to_string()).collect();
        let folder = world.lab.program.parent().unwrap_or(Path::new("/"));
        let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
        let mut env: BTreeMap<String, String> = [
            ("PATH", path),
            ("CRYPTORUN_ENDPOINTS", endpoints.join(",")),
            ("CRYPTORUN_CERT", file("cert.pem")),
            ("CRYPTORUN_KEY", file("key.pem")),
            ("CRYPTORUN_CA", file("ca.pem")),
            ("NO_COLOR", "1".to_owned()),
            ("PROGRAM", world.lab.program.display().to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into();
        env.extend(variables.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        Self { world, env, units: BTreeMap::new() }
    }

    /// Moves the shell to a region's host, with variables that point to the files of that region's node.
    fn on_host(mut self, site: &Site) -> Self {
        let folder = &self.world.lab.folder;
        let node = site.node_process_name();
        for (name, value) in [
            ("REGION", site.name.to_owned()),
            ("CONFIG", folder.join(format!("{node}.yaml")).display().to_string()),
            ("DATA", folder.join(&node).display().to_string()),
        ] {
            self.env.insert(name.to_owned(), value);
        }
        self.units.insert("cryptorun-worker", site.worker_process_name());
        self.units.insert("cryptorun-node", node.clone());
        let identity = self.world.lab.identity_folder(&node);
        let id = spiffe_id(&format!("node/{}/{}", site.name, site.node));
        self.with_identity("cryptorun-node", &identity, id)
    }

    /// Sets `UNIT`, `TLS` and `ID` to refer to one process or user.
    fn with_identity(mut self, unit: &str, identity: &Path, id: String) -> Self {
        for (name, value) in
            [("UNIT", unit.to_owned()), ("TLS", identity.display().to_string()), ("ID", id)]
        {
            self.env.insert(name.to_owned(), value);
        }
        self
    }

    async fn run(&self, command: &Command) -> Result<(), ScenarioError> {
        if let Some(words) = command.text.strip_prefix("systemctl ") {
            return self.systemctl(words).await;
        }
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", &command.text]).env_clear().envs(&self.env);
        let output = shell.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(COMMAND_TIMEOUT, output)
            .await
            .map_err(|_| ScenarioError::new(format!("not done in {COMMAND_TIMEOUT:?}")))??;
        let printed = format!(
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        let code = output.status.code().unwrap_or(-1);
        if code != command.exit_code {
            return Err(ScenarioError::new(format!(
                "exit {code}, expected {}\n{printed}",
                command.exit_code
            )));
        }
        match first_missing_line(&printed, &command.expected_output) {
            None => Ok(()),
            Some(line) => Err(ScenarioError::new(format!("the output lacks '{line}':\n{printed}"))),
        }
    }

    async fn systemctl(&self, words: &str) -> Result<(), ScenarioError> {
        let unsupported =
            || ScenarioError::new(format!("systemctl {words}: unknown unit or subcommand"));
        let (verb, unit) = words.split_once(' ').ok_or_else(unsupported)?;
        let unit = match unit.trim().trim_matches('"') {
            "$UNIT" => self.env.get("UNIT").map_or("", String::as_str),
            unit => unit,
        };
        let process = self.units.get(unit).ok_or_else(unsupported)?;
        match verb {
            "stop" => self.stop(process).await,
            "start" => self.start(process).await,
            "restart" => {
                self.stop(process).await?;
                self.start(process).await
            }
            "reload" => self.reload(process),
            _ => Err(unsupported()),
        }
    }

    /// Stops a process. Does nothing if the process is already down.
    async fn stop(&self, process: &str) -> Result<(), ScenarioError> {
        let down = |status: &ProcessStatus| status.state == ProcessState::Down;
        if self.world.lab.supervisor.status().iter().any(|s| s.name == process && down(s)) {
            return Ok(());
        }
        self.world.lab.supervisor.kill(process, KillSignal::Term, true)?;
        self.wait_for_state(process, ProcessState::Down).await
    }

    async fn start(&self, process: &str) -> Result<(), ScenarioError> {
        self.world.lab.supervisor.start_again(process)?;
        self.wait_for_state(process, ProcessState::Running).await
    }

    async fn wait_for_state(
        &self,
        process: &str,
        state: ProcessState,
    ) -> Result<(), ScenarioError> {
        let reached = self.world.lab.supervisor.wait_until(process, |status| status.state == state);
        match tokio::time::timeout(UNIT_TIMEOUT, reached).await {
            Ok(reached) => reached.map(drop).map_err(ScenarioError::from),
            Err(_) => Err(ScenarioError::new(format!(
                "{process} is not {state:?} within {UNIT_TIMEOUT:?}"
            ))),
        }
    }

    fn reload(&self, process: &str) -> Result<(), ScenarioError> {
        let status = self.world.lab.supervisor.status();
        let pid = status.into_iter().find(|status| status.name == process).and_then(|s| s.pid);
        let pid = pid
            .and_then(Pid::from_raw)
            .ok_or_else(|| ScenarioError::new(format!("{process} is not running")))?;
        Ok(kill_process(pid, Signal::HUP)?)
    }
}

/// Returns the first expected line that is not found in the output after the previous match.
fn first_missing_line<'a>(printed: &str, expected: &'a [String]) -> Option<&'a str> {
    let mut lines = printed.lines();
    expected
        .iter()
        .map(String::as_str)
        .filter(|pattern| !pattern.trim_matches(WILDCARD).is_empty())
        .find(|pattern| !lines.any(|line| matches_pattern(line.trim(), pattern)))
}

/// Returns whether `line` matches `pattern`, in which `…` matches any text.
fn matches_pattern(line: &str, pattern: &str) -> bool {
    let Some((first, rest)) = pattern.split_once(WILDCARD) else { return line == pattern };
    let (between, last) = rest.rsplit_once(WILDCARD).unwrap_or(("", rest));
    let Some(mut line) = line.strip_prefix(first.trim()) else { return false };
    for part in between.split(WILDCARD).map(str::trim) {
        let Some(at) = line.find(part) else { return false };
        line = &line[at + part.len()..];
    }
    line.ends_with(last.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_user_place_commands_and_exit_codes() {
        let text = "## Procedure\n\nWords.\n\n```console as ben on us-west-2\n$ a b # exit 6\nR-1 … waits\n…\n$ c\n```\n## Else\n```console\n$ d\n```\n";
        let book = Runbook::section("x", text, "Procedure").unwrap();
        let command = |text: &str, exit_code, says: &[&str]| Command {
            text: text.to_owned(),
            exit_code,
            expected_output: says.iter().map(|line| (*line).to_owned()).collect(),
        };
        let commands = vec![command("a b", 6, &["R-1 … waits", "…"]), command("c", 0, &[])];
        let place = Place::Region("us-west-2".to_owned());
        assert_eq!(book.console_blocks, [Block { user: "ben".to_owned(), place, commands }]);
        assert!(Runbook::section("x", text, "Nothing").is_err());
        assert!(parse_blocks("```console in bed\n$ a\n```").is_err());
        assert!(parse_blocks("```console\nfirst\n```").is_err());
    }

    #[test]
    fn expected_lines_must_appear_in_order() {
        let printed = "one 1\n  two 22 of 3\nthree\n";
        let all = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<Vec<_>>();
        for good in [&["one …", "…", "two … of 3"][..], &["… 22 of 3", "three"], &["one 1"], &[]]
        {
            assert_eq!(first_missing_line(printed, &all(good)), None, "{good:?}");
        }
        for bad in [&["three", "one …"][..], &["two 22"], &["… 22"], &["one … 2"], &["wo … of 3"]]
        {
            assert!(first_missing_line(printed, &all(bad)).is_some(), "{bad:?}");
        }
    }
}
