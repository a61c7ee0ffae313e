//! Command-line options and value parsers shared by commands. Doc comments on options are the help text.

use crate::failure::Failure;
use clap::{ArgMatches, Args, FromArgMatches, ValueEnum};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::settings::{parse_duration, parse_past_time};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// Connection and output options.
#[derive(Clone, Debug, Default, Args)]
pub struct ClientArgs {
    /// Context to use instead of the current one: its name, or the path of a bundle
    #[arg(
        long,
        global = true,
        env = "CRYPTORUN_CONTEXT",
        value_name = "NAME",
        help_heading = "Client"
    )]
    pub context: Option<String>,
    /// Admin API addresses of the nodes, tried in this order
    #[arg(
        long,
        global = true,
        env = "CRYPTORUN_ENDPOINTS",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        help_heading = "Client"
    )]
    pub endpoints: Vec<String>,
    /// CA certificates to trust
    #[arg(long, global = true, env = "CRYPTORUN_CA", value_name = "FILE", help_heading = "Client")]
    pub ca: Option<PathBuf>,
    /// Revocation lists; nodes with revoked certificates are rejected
    #[arg(
        long,
        global = true,
        env = "CRYPTORUN_CRL",
        value_name = "FILE",
        help_heading = "Client"
    )]
    pub crl: Option<PathBuf>,
    /// Your certificate
    #[arg(
        long,
        global = true,
        env = "CRYPTORUN_CERT",
        value_name = "FILE",
        help_heading = "Client"
    )]
    pub cert: Option<PathBuf>,
    /// Your private key
    #[arg(
        long,
        global = true,
        env = "CRYPTORUN_KEY",
        value_name = "FILE",
        help_heading = "Client"
    )]
    pub key: Option<PathBuf>,
    /// SSH key that signs your approvals [default: signing_key in the folder of --key]
    #[arg(
        long,
        global = true,
        env = "CRYPTORUN_SIGNING_KEY",
        value_name = "FILE",
        help_heading = "Client"
    )]
    pub signing_key: Option<PathBuf>,
    /// Output format
    #[arg(
        long,
        short,
        global = true,
        value_enum,
        default_value_t,
        value_name = "FORM",
        help_heading = "Client"
    )]
    pub output: Format,
    /// Idempotency key of an earlier attempt, to retry a change safely
    #[arg(long, global = true, value_name = "KEY", value_parser = parse_idempotency_key, help_heading = "Client")]
    pub request: Option<String>,
}

impl ClientArgs {
    /// Returns the connection options that differ from the environment, for inclusion in suggested commands.
    pub fn explicit_options(&self) -> String {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let endpoints = (!self.endpoints.is_empty()).then(|| self.endpoints.join(","));
        let settings = [
            ("--context", "CRYPTORUN_CONTEXT", self.context.clone()),
            ("--endpoints", "CRYPTORUN_ENDPOINTS", endpoints),
            ("--ca", "CRYPTORUN_CA", path(&self.ca)),
            ("--cert", "CRYPTORUN_CERT", path(&self.cert)),
            ("--key", "CRYPTORUN_KEY", path(&self.key)),
            ("--signing-key", "CRYPTORUN_SIGNING_KEY", path(&self.signing_key)),
        ];
        let typed = settings.into_iter().filter_map(|(option, variable, value)| {
            let value = value.filter(|value| std::env::var(variable).as_ref() != Ok(value))?;
            Some(format!(" {option} {}", shell_quote(value)))
        });
        typed.collect()
    }
}

/// Quotes a word for the shell, if necessary.
pub fn shell_quote(word: impl std::fmt::Display) -> String {
    let word = word.to_string();
    let plain = |c: char| c.is_alphanumeric() || "-_./:,@%+=[]".contains(c);
    match !word.is_empty() && word.chars().all(plain) {
        true => word,
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text and tables.
    #[default]
    Table,
    /// JSON, with the same fields as the HTTP API.
    Json,
    /// YAML, with the same fields as the JSON.
    Yaml,
    /// CSV, with one line for each row of the JSON.
    Csv,
}

/// A scope, given as `--tier` and `--group`, or as a full name such as `--tier warm/global`.
#[derive(Clone, Debug)]
pub struct ScopeArgs {
    pub tier: Tier,
    pub group: String,
}

/// The `--tier` and `--group` options before they are combined into [`ScopeArgs`].
#[derive(Clone, Debug, Args)]
struct RawScopeArgs {
    /// Tier (hot, warm, cold or app) or scope, such as warm/global
    #[arg(long, value_parser = TierOrScope::from_str)]
    tier: TierOrScope,
    /// Group within the tier [default: global]
    #[arg(long)]
    group: Option<String>,
}

impl Args for ScopeArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        RawScopeArgs::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        RawScopeArgs::augment_args_for_update(command)
    }
}

impl FromArgMatches for ScopeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let RawScopeArgs { tier, group } = RawScopeArgs::from_arg_matches(matches)?;
        let group = tier.merge_group(group.as_deref()).map_err(|conflict| {
            clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, format!("{conflict}\n"))
        })?;
        Ok(Self { tier: tier.tier, group: group.unwrap_or_else(|| "global".to_owned()) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The value of `--tier`: a tier such as `warm`, or a full scope name such as `warm/global`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierOrScope {
    pub tier: Tier,
    group: Option<String>,
}

impl TierOrScope {
    /// Returns the group from this value or from `--group`. Fails if the two conflict.
    fn merge_group(&self, group: Option<&str>) -> Result<Option<String>, Failure> {
        match (&self.group, group) {
            (Some(own), Some(other)) if !own.eq_ignore_ascii_case(other) => Err(Failure::usage(
                format!("--tier {}/{own} and --group {other} name two groups", self.tier),
            )),
            (own, other) => Ok(own.clone().or_else(|| other.map(str::to_owned))),
        }
    }
}

impl FromStr for TierOrScope {
    type Err = Failure;
    fn from_str(text: &str) -> Result<Self, Failure> {
        if !text.contains('/') {
            return Ok(Self { tier: text.parse().map_err(Failure::usage)?, group: None });
        }
        let ScopeId { tier, group } = text.parse().map_err(Failure::usage)?;
        Ok(Self { tier, group: Some(group.to_string()) })
    }
}

/// Options that limit the output to the scopes of one tier or group.
#[derive(Clone, Debug, Default, Args)]
pub struct ScopeFilter {
    /// Only this tier, or this scope, such as warm/global
    #[arg(long, value_parser = TierOrScope::from_str)]
    pub tier: Option<TierOrScope>,
    /// Only this group
    #[arg(long)]
    pub group: Option<String>,
}

impl ScopeFilter {
    /// Returns whether `scope` passes the filter.
    pub fn matches(&self, scope: &ScopeId) -> bool {
        let within = |group: &String| group.eq_ignore_ascii_case(&scope.group);
        self.tier
            .as_ref()
            .is_none_or(|it| it.tier == scope.tier && it.group.as_ref().is_none_or(within))
            && self.group.as_ref().is_none_or(within)
    }

    /// Checks that the filter matches at least one of `scopes`, because empty output would look healthy.
    ///
    /// # Errors
    /// Lists the known scopes if there are some and none matches.
    pub fn require_match<'a>(
        &self,
        scopes: impl Iterator<Item = &'a ScopeId> + Clone,
    ) -> Result<(), Failure> {
        if scopes.clone().next().is_none() || scopes.clone().any(|scope| self.matches(scope)) {
            return Ok(());
        }
        let tier = self.tier.as_ref().map(|it| match &it.group {
            Some(group) => format!(" --tier {}/{group}", it.tier),
            None => format!(" --tier {}", it.tier),
        });
        let group = self.group.as_ref().map(|group| format!(" --group {group}"));
        let asked = tier.unwrap_or_default() + &group.unwrap_or_default();
        let known: Vec<String> = scopes.map(ToString::to_string).collect();
        Err(Failure::usage(format!("no scope matches{asked}; known: {}", known.join(", "))))
    }
}

/// Parses a group of the warm tier, given as `global` or as `warm/global`.
pub fn parse_warm_group(text: &str) -> Result<String, Failure> {
    let TierOrScope { tier, group } = match text.contains('/') {
        true => text.parse()?,
        false => TierOrScope { tier: Tier::Warm, group: Some(text.to_owned()) },
    };
    match tier {
        Tier::Warm => Ok(group.unwrap_or_default()),
        other => Err(Failure::usage(format!(
            "'{text}' is in tier {other}, but this command reads the warm tier"
        ))),
    }
}

impl ScopeArgs {
    pub fn id(&self) -> ScopeId {
        ScopeId::new(self.tier, &self.group)
    }

    /// Returns the scope as URL query parameters.
    pub fn query(&self) -> String {
        format!("tier={}&group={}", self.tier, crate::client::query(&self.group))
    }
}

/// Whether to wait for a promotion's end.
#[derive(Clone, Debug, Default, Args)]
pub struct WaitArgs {
    /// Wait until the promotion has ended; the default on a terminal
    #[arg(long, overrides_with = "no_wait")]
    pub wait: bool,
    /// Return as soon as the request is committed
    #[arg(long)]
    pub no_wait: bool,
    /// Stop waiting after this long; the promotion continues
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    pub timeout: Option<Duration>,
}

impl WaitArgs {
    /// Returns whether to wait for the end, which is the default in an interactive session.
    pub fn should_wait(&self, interactive: bool) -> bool {
        !self.no_wait && (self.wait || self.timeout.is_some() || interactive)
    }
}

/// Parses the id of a request that users can approve.
pub fn parse_proposal(text: &str) -> Result<ProposalId, Failure> {
    text.parse().map_err(|_| {
        Failure::usage(format!(
            "'{text}' is neither a promotion like P-7 nor a rule change like R-7"
        ))
    })
}

/// A non-empty time range, written as `2025-01-01T00:00:00Z/2025-01-01T06:00:00Z`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeWindow {
    pub start: WallTime,
    pub end: WallTime,
}

impl FromStr for TimeWindow {
    type Err = Failure;
    fn from_str(text: &str) -> Result<Self, Failure> {
        let (start, end) = text.split_once('/').ok_or_else(|| {
            Failure::usage(format!(
                "'{text}' is not a window like 2025-01-01T00:00:00Z/2025-01-01T06:00:00Z: two \
                 times with a slash between them"
            ))
        })?;
        let (start, end) = (parse_time_or_age(start)?, parse_time_or_age(end)?);
        match start < end {
            true => Ok(Self { start, end }),
            false => {
                Err(Failure::usage(format!("the window ends at {end}, which is not after {start}")))
            }
        }
    }
}

impl std::fmt::Display for TimeWindow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.start, self.end)
    }
}

/// Parses a duration such as `90s` or `10m`.
pub fn parse_span(text: &str) -> Result<Duration, Failure> {
    parse_duration(text).map_err(Failure::usage)
}

/// Parses a time, a date, or a duration before now.
pub fn parse_time_or_age(text: &str) -> Result<WallTime, Failure> {
    parse_past_time(text, SystemClock.wall()).map_err(Failure::usage)
}

fn parse_idempotency_key(text: &str) -> Result<String, Failure> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    match !text.is_empty() && text.len() <= 64 && text.chars().all(plain) {
        true => Ok(text.to_owned()),
        false => Err(Failure::usage("a key is 1 to 64 letters, digits, '-' or '_'")),
    }
}

/// Checks the syntax of a region name or alias. The server resolves it.
pub fn parse_region(text: &str) -> Result<RegionName, Failure> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    match !text.is_empty() && text.len() <= 64 && text.chars().all(plain) {
        true => Ok(RegionName::from(text)),
        false => Err(Failure::usage(format!(
            "'{text}' is not a region's name like us-east-1 or us-east"
        ))),
    }
}
