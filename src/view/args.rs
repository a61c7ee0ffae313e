//! The grammar's shared pieces; doc comments are the help text.

use crate::failure::Failure;
use clap::{ArgMatches, Args, FromArgMatches, ValueEnum};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// Connection and output options.
#[derive(Clone, Debug, Default, Args)]
pub struct ClientArgs {
    /// Named context to use instead of the current one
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
    #[arg(long, global = true, value_name = "KEY", value_parser = request_key, help_heading = "Client")]
    pub request: Option<String>,
}

impl ClientArgs {
    /// The settings that were typed and are not in the environment: a line to paste needs them as well.
    pub fn typed(&self) -> String {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let endpoints = (!self.endpoints.is_empty()).then(|| self.endpoints.join(","));
        let settings = [
            ("--context", "CRYPTORUN_CONTEXT", self.context.clone()),
            ("--endpoints", "CRYPTORUN_ENDPOINTS", endpoints),
            ("--ca", "CRYPTORUN_CA", path(&self.ca)),
            ("--cert", "CRYPTORUN_CERT", path(&self.cert)),
            ("--key", "CRYPTORUN_KEY", path(&self.key)),
        ];
        let typed = settings.into_iter().filter_map(|(option, variable, value)| {
            let value = value.filter(|value| std::env::var(variable).as_ref() != Ok(value))?;
            Some(format!(" {option} {}", quoted(&value)))
        });
        typed.collect()
    }
}

/// A word as a shell reads it back.
pub fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "-_./:,@%+=[]".contains(c);
    match !word.is_empty() && word.chars().all(plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Text for people.
    #[default]
    Table,
    /// JSON, with the shapes of the HTTP API.
    Json,
    /// YAML, with the same shapes.
    Yaml,
    /// CSV, with one line for each row of the JSON.
    Csv,
}

/// Names a scope: by its tier and group, or whole after `--tier`, as everything prints it.
#[derive(Clone, Debug)]
pub struct ScopeArgs {
    /// The tier.
    pub tier: Tier,
    /// The group inside it.
    pub group: String,
}

/// [`ScopeArgs`] as typed.
#[derive(Clone, Debug, Args)]
struct TypedScope {
    /// Tier (hot, warm, cold or app) or scope, such as warm/global
    #[arg(long, value_parser = TierOrScope::from_str)]
    tier: TierOrScope,
    /// Group within the tier [default: global]
    #[arg(long)]
    group: Option<String>,
}

impl Args for ScopeArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        TypedScope::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        TypedScope::augment_args_for_update(command)
    }
}

impl FromArgMatches for ScopeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let TypedScope { tier, group } = TypedScope::from_arg_matches(matches)?;
        let group = tier.with(group.as_deref()).map_err(|why| {
            clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, why + "\n")
        })?;
        Ok(Self { tier: tier.tier, group: group.unwrap_or_else(|| "global".to_owned()) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// `warm`, or `warm/global` where somebody copied the whole name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierOrScope {
    /// The tier.
    pub tier: Tier,
    group: Option<String>,
}

impl TierOrScope {
    /// The group, given here, by itself or not at all.
    fn with(&self, group: Option<&str>) -> Result<Option<String>, String> {
        match (&self.group, group) {
            (Some(own), Some(other)) if !own.eq_ignore_ascii_case(other) => {
                Err(format!("--tier {}/{own} and --group {other} name two groups", self.tier))
            }
            (own, other) => Ok(own.clone().or_else(|| other.map(str::to_owned))),
        }
    }
}

impl FromStr for TierOrScope {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text.contains('/') {
            true => text
                .parse()
                .map(|ScopeId { tier, group }| Self { tier, group: Some(group.to_string()) }),
            false => text.parse().map(|tier| Self { tier, group: None }),
        }
    }
}

/// Filters scopes.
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
    /// Whether it lets this one through.
    pub fn takes(&self, scope: &ScopeId) -> bool {
        let within = |group: &String| group.eq_ignore_ascii_case(&scope.group);
        self.tier
            .as_ref()
            .is_none_or(|it| it.tier == scope.tier && it.group.as_ref().is_none_or(within))
            && self.group.as_ref().is_none_or(within)
    }

    /// That it takes one of those there are; nothing to show would otherwise look like nothing wrong.
    ///
    /// # Errors
    /// It names none, and lists them.
    pub fn knows<'a>(
        &self,
        scopes: impl Iterator<Item = &'a ScopeId> + Clone,
    ) -> Result<(), Failure> {
        if scopes.clone().next().is_none() || scopes.clone().any(|scope| self.takes(scope)) {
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

/// A group as typed; `warm/global` is `global`, where only one tier can be meant.
pub fn warm_group(text: &str) -> Result<String, String> {
    let TierOrScope { tier, group } = match text.contains('/') {
        true => text.parse()?,
        false => TierOrScope { tier: Tier::Warm, group: Some(text.to_owned()) },
    };
    match tier {
        Tier::Warm => Ok(group.unwrap_or_default()),
        other => Err(format!("'{text}' is in tier {other}, but this command reads the warm tier")),
    }
}

impl ScopeArgs {
    /// The scope.
    pub fn id(&self) -> ScopeId {
        ScopeId::new(self.tier, &self.group)
    }

    /// As a query string.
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
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub timeout: Option<Duration>,
}

impl WaitArgs {
    /// Whether to wait, here.
    pub fn waits(&self, interactive: bool) -> bool {
        !self.no_wait && (self.wait || self.timeout.is_some() || interactive)
    }
}

/// What people can put their name to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// `P-7`.
    Promotion(PromotionId),
    /// `R-7`.
    Rule(RuleId),
}

impl FromStr for Proposal {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(id) = text.parse() {
            return Ok(Self::Rule(id));
        }
        text.parse().map(Self::Promotion).map_err(|_| {
            format!("'{text}' is neither a promotion like P-7 nor a rule change like R-7")
        })
    }
}

/// Two moments, `2025-01-01T00:00:00Z/2025-01-01T06:00:00Z`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// From.
    pub start: WallTime,
    /// To, later than that.
    pub end: WallTime,
}

impl FromStr for Window {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (start, end) = text.split_once('/').ok_or_else(|| {
            format!(
                "'{text}' is not a window like 2025-01-01T00:00:00Z/2025-01-01T06:00:00Z: two \
                 times with a slash between them"
            )
        })?;
        let (start, end) = (past_time(start)?, past_time(end)?);
        match start < end {
            true => Ok(Self { start, end }),
            false => Err(format!("the window ends at {end}, which is not after {start}")),
        }
    }
}

impl std::fmt::Display for Window {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.start, self.end)
    }
}

/// A span such as `90s` or `10m`.
pub fn span(text: &str) -> Result<Duration, String> {
    cryptorun_platform::settings::parse_duration(text).map_err(|e| e.to_string())
}

/// A time, a date, or a span before now.
pub fn past_time(text: &str) -> Result<WallTime, String> {
    use cryptorun_platform::clock::{Clock, SystemClock};
    cryptorun_platform::settings::parse_past_time(text, SystemClock.wall())
}

fn request_key(text: &str) -> Result<String, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    match !text.is_empty() && text.len() <= 64 && text.chars().all(plain) {
        true => Ok(text.to_owned()),
        false => Err("a key is 1 to 64 letters, digits, '-' or '_'".to_owned()),
    }
}

/// A region as typed; the server knows the names.
pub fn region(text: &str) -> Result<RegionName, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    match !text.is_empty() && text.len() <= 64 && text.chars().all(plain) {
        true => Ok(RegionName::from(text)),
        false => Err(format!("'{text}' is not a region's name like us-east-1 or us-east")),
    }
}
