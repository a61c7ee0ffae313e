//! Executes the console blocks of the runbooks in `docs/runbooks/`, and checks their exit codes and output.
//!
//! A block starts with ```` ```console ````, optionally followed by a user (`as ben`; default ana) and a place (`on
//! us-west-2`, `on each node`, `on each process`, `on each person`; default the operator's workstation).
//!
//! Lines that start with `$ ` run in `sh`, except for `systemctl`, which goes to the lab's supervisor. A trailing ` #
//! exit 6` sets the expected exit code (default 0). The lines below a command must appear in its output, in order; `…`
//! matches any text. Unless they are set, the variables `RULE` and `PROMOTION` are the last rule change and promotion
//! that an earlier block printed as waiting.

use crate::verdict::check;
use crate::world::World;
use cryptorun_lab::demo::layout::{TRUST_DOMAIN, USERS};
use cryptorun_lab::demo::{CLUSTER, REGIONS, Site};
use cryptorun_lab::probe::{OrFail, Result, ensure, fail, now, since};
use cryptorun_lab::protocol::{KillSignal, ProcessState};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::time::timeout;

/// The time limit for one command, including any waiting that it does.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(150);
/// How long `systemctl` waits for a process to stop or start.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(20);
const WILDCARD: char = '…';

/// A runbook, with the lab and the shell variables to run its commands with.
pub struct Runbook<'a> {
    world: &'a World,
    name: &'a str,
    text: &'a str,
    variables: BTreeMap<&'a str, String>,
    /// The values of `RULE` and `PROMOTION` that commands have printed.
    requested: RefCell<BTreeMap<&'a str, String>>,
    /// The only region whose host runs the blocks `on each node`.
    only_host: Option<&'a str>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct ConsoleBlock {
    user: String,
    place: CommandLocation,
    commands: Vec<Command>,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum CommandLocation {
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

impl<'a> Runbook<'a> {
    pub fn new(world: &'a World, name: &'a str, text: &'a str) -> Self {
        Self {
            world,
            name,
            text,
            variables: BTreeMap::new(),
            requested: RefCell::default(),
            only_host: None,
        }
    }

    pub fn with(mut self, variable: &'a str, value: impl ToString) -> Self {
        self.variables.insert(variable, value.to_string());
        self
    }

    pub fn only_on(self, region: &'a str) -> Self {
        Self { only_host: Some(region), ..self }
    }

    /// Sets a variable to a path, which is resolved against the lab's folder.
    pub fn with_path(self, variable: &'a str, path: impl AsRef<Path>) -> Self {
        let path = self.world.lab.folder.join(path);
        self.with(variable, path.display())
    }

    /// Returns the last promotion that a command has printed.
    pub fn last_promotion(&self) -> Result<String> {
        let id = self.requested.borrow().get("PROMOTION").cloned();
        id.map_or_else(|| fail(format!("{} requested no promotion", self.name)), Ok)
    }

    /// Runs all commands under the headings. The first unexpected exit code or output fails the check and returns.
    pub async fn follow(&self, headings: &[&str]) -> Result {
        for heading in headings {
            let (name, begun, mut executed) = (format!("{}, {heading}", self.name), now(), 0);
            let blocks = parse_section(self.text, heading);
            for mut block in blocks.or_else(|failure| fail(format!("{name}: {failure}")))? {
                let mut variables = self.requested.borrow().clone();
                variables.extend(self.variables.clone());
                if let Some(region) =
                    self.only_host.filter(|_| block.place == CommandLocation::EachNode)
                {
                    block.place = CommandLocation::Region(region.to_owned());
                }
                for shell in shells_for(self.world, &block, &variables)? {
                    for command in &block.commands {
                        let printed = shell.run(command).await.inspect_err(|error| {
                            check(&name, false, format!("$ {}: {error}", command.text));
                        })?;
                        for (variable, prefix) in [("RULE", "R-"), ("PROMOTION", "P-")] {
                            let id = requested_id(&printed, prefix);
                            self.requested.borrow_mut().extend(id.map(|id| (variable, id)));
                        }
                        executed += 1;
                    }
                }
            }
            let text = format!("{executed} commands behaved as documented, in {}", since(begun));
            check(&name, executed > 0, text);
        }
        Ok(())
    }
}

/// Returns the last id with this prefix that a command's output names, as in `R-7 waits` or `approve R-7`.
pub fn requested_id(printed: &str, prefix: &str) -> Option<String> {
    let words: Vec<&str> = printed.split_whitespace().collect();
    words.windows(2).rev().find_map(|pair| match pair {
        [id, "waits"] | ["approve", id] => {
            id.strip_prefix(prefix)?.parse::<u64>().is_ok().then(|| (*id).to_owned())
        }
        _ => None,
    })
}

/// Parses the commands between the `##` heading and the next `##` heading.
fn parse_section(text: &str, heading: &str) -> Result<Vec<ConsoleBlock>> {
    let whole = format!("\n{text}");
    let (_, rest) = whole.split_once(&format!("\n## {heading}\n")).or_fail("no such section")?;
    parse_blocks(rest.split_once("\n## ").map_or(rest, |(section, _)| section))
}

fn parse_blocks(section: &str) -> Result<Vec<ConsoleBlock>> {
    let mut blocks = Vec::new();
    let mut lines = section.lines();
    while let Some(line) = lines.next() {
        let Some(words) = line.trim().strip_prefix("```console") else { continue };
        let mut block = parse_block_header(words)?;
        for line in lines.by_ref().take_while(|line| line.trim() != "```") {
            match (line.trim().strip_prefix("$ "), block.commands.last_mut()) {
                (Some(text), _) => block.commands.push(parse_command(text)?),
                (None, Some(last)) => last.expected_output.push(line.trim().to_owned()),
                (None, None) => return fail(format!("'{line}' comes before any command")),
            }
        }
        blocks.push(block);
    }
    Ok(blocks)
}

fn parse_block_header(words: &str) -> Result<ConsoleBlock> {
    let mut block = ConsoleBlock { user: "ana".to_owned(), ..ConsoleBlock::default() };
    let mut words = words.split_whitespace();
    while let Some(word) = words.next() {
        let next = words.next().or_fail(format!("'{word}' needs an argument"))?;
        match (word, next) {
            ("as", user) => block.user = user.to_owned(),
            ("on", "each") => match words.next() {
                Some("node") => block.place = CommandLocation::EachNode,
                Some("process") => block.place = CommandLocation::EachProcess,
                Some("person") => block.place = CommandLocation::EachUser,
                other => return fail(format!("unknown target after 'on each': {other:?}")),
            },
            ("on", region) if REGIONS.contains(&region) => {
                block.place = CommandLocation::Region(region.to_owned());
            }
            _ => return fail(format!("'{word} {next}' is not a valid user or place")),
        }
    }
    Ok(block)
}

fn parse_command(text: &str) -> Result<Command> {
    let (text, exit_code) = match text.rsplit_once(" # exit ") {
        None => (text, 0),
        Some((text, code)) => {
            (text, code.trim().parse().ok().or_fail(format!("'{code}' is not an exit code"))?)
        }
    };
    Ok(Command { text: text.trim().to_owned(), exit_code, expected_output: Vec::new() })
}

/// The environment in which one user runs commands on one host.
#[derive(Clone)]
struct Shell<'a> {
    world: &'a World,
    env: BTreeMap<String, String>,
    /// Maps systemd unit names on this host to the lab's processes.
    units: BTreeMap<&'static str, String>,
}

fn shells_for<'a>(
    world: &'a World,
    block: &ConsoleBlock,
    variables: &BTreeMap<&str, String>,
) -> Result<Vec<Shell<'a>>> {
    let workstation = Shell::new(world, &block.user, variables);
    Ok(match &block.place {
        CommandLocation::Workstation => vec![workstation],
        CommandLocation::Region(region) => vec![workstation.on_host(world.site(region)?)],
        CommandLocation::EachNode => {
            world.lab.sites.iter().map(|site| workstation.clone().on_host(site)).collect()
        }
        CommandLocation::EachUser => USERS
            .map(|user| {
                let id = spiffe_id(&format!("person/us-east-1/{user}"));
                Shell::new(world, user, variables).with_identity(
                    "",
                    &world.lab.identity_folder(user),
                    id,
                )
            })
            .into(),
        CommandLocation::EachProcess => world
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
pub fn spiffe_id(rest: &str) -> String {
    format!("spiffe://{TRUST_DOMAIN}/cryptorun/{CLUSTER}/{rest}")
}

impl<'a> Shell<'a> {
    fn new(world: &'a World, user: &str, variables: &BTreeMap<&str, String>) -> Self {
        let identity = world.lab.identity_folder(user);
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
        let lab = &self.world.lab;
        let node = site.node_process_name();
        self.set("REGION", site.name);
        self.set("CONFIG", lab.config_file(&node).display());
        self.set("DATA", lab.folder.join(&node).display());
        self.units.insert("cryptorun-worker", site.worker_process_name());
        self.units.insert("cryptorun-node", node.clone());
        let identity = self.world.lab.identity_folder(&node);
        let id = spiffe_id(&format!("node/{}/{}", site.name, site.node));
        self.with_identity("cryptorun-node", &identity, id)
    }

    /// Sets the shell variables `UNIT` (systemd unit), `TLS` (certificate folder) and `ID` (SPIFFE ID) for one process
    /// or user.
    fn with_identity(mut self, unit: &str, identity: &Path, id: String) -> Self {
        self.set("UNIT", unit);
        self.set("TLS", identity.display());
        self.set("ID", id);
        self
    }

    fn set(&mut self, variable: &str, value: impl ToString) {
        self.env.insert(variable.to_owned(), value.to_string());
    }

    /// Runs a command, checks its exit code and output, and returns the output.
    async fn run(&self, command: &Command) -> Result<String> {
        if let Some(words) = command.text.strip_prefix("systemctl ") {
            return self.systemctl(words).await.map(|()| String::new());
        }
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", &command.text]).env_clear().envs(&self.env);
        let output = shell.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = timeout(COMMAND_TIMEOUT, output).await.ok();
        let output = output.or_fail(format!("not done in {COMMAND_TIMEOUT:?}"))??;
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        let (code, expected) = (output.status.code().unwrap_or(-1), command.exit_code);
        ensure(code == expected, format!("exit {code}, expected {expected}\n{printed}"))?;
        match first_missing_line(&printed, &command.expected_output) {
            None => Ok(printed.into_owned()),
            Some(line) => fail(format!("the output lacks '{line}':\n{printed}")),
        }
    }

    async fn systemctl(&self, words: &str) -> Result {
        let unsupported = format!("systemctl {words}: unknown unit or subcommand");
        let (verb, unit) = words.split_once(' ').or_fail(&unsupported)?;
        let unit = match unit.trim().trim_matches('"') {
            "$UNIT" => self.env.get("UNIT").map_or("", String::as_str),
            unit => unit,
        };
        let process = self.units.get(unit).or_fail(&unsupported)?;
        match verb {
            "stop" => self.stop(process).await,
            "start" => self.start(process).await,
            "restart" => {
                self.stop(process).await?;
                self.start(process).await
            }
            "reload" => self.world.reload(process),
            _ => fail(unsupported),
        }
    }

    /// Stops a process. Does nothing if the process is already down.
    async fn stop(&self, process: &str) -> Result {
        if self.world.process(process).is_some_and(|it| it.state == ProcessState::Down) {
            return Ok(());
        }
        let stopped =
            timeout(SYSTEMCTL_TIMEOUT, self.world.stop_process(process, KillSignal::Term));
        stopped.await.ok().or_fail(format!("{process} is not down within {SYSTEMCTL_TIMEOUT:?}"))?
    }

    async fn start(&self, process: &str) -> Result {
        let started = timeout(SYSTEMCTL_TIMEOUT, self.world.start_process(process));
        started
            .await
            .ok()
            .or_fail(format!("{process} is not running within {SYSTEMCTL_TIMEOUT:?}"))?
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
        let blocks = parse_section(text, "Procedure").unwrap();
        let command = |text: &str, exit_code, output: &[&str]| Command {
            text: text.to_owned(),
            exit_code,
            expected_output: output.iter().map(|line| (*line).to_owned()).collect(),
        };
        let commands = vec![command("a b", 6, &["R-1 … waits", "…"]), command("c", 0, &[])];
        let place = CommandLocation::Region("us-west-2".to_owned());
        assert_eq!(blocks, [ConsoleBlock { user: "ben".to_owned(), place, commands }]);
        assert!(parse_section(text, "Nothing").is_err());
        assert!(parse_blocks("```console in bed\n$ a\n```").is_err());
        assert!(parse_blocks("```console\nfirst\n```").is_err());
    }

    #[test]
    fn finds_the_rule_change_that_waits() {
        for (printed, prefix, id) in [
            ("R-1 applied\nR-12 waits for 1 more user", "R-", Some("R-12")),
            ("run: cryptorun replication approve R-4\n", "R-", Some("R-4")),
            ("R-1 applied\nP-2 waits\napprove P-2", "R-", None),
            ("P-1 is void\nP-3 waits\napprove R-2", "P-", Some("P-3")),
        ] {
            assert_eq!(requested_id(printed, prefix).as_deref(), id, "{printed}");
        }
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
