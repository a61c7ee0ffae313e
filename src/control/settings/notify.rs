//! Parses the `notify`, `on_silence` and `traffic` sections of `cluster.yaml`.

use crate::drivers::is_driver_url;
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::notify::{Driver, EscalationLevel, Notify, OnSilence, Way};
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::scope::{ScopeId, ScopePolicy};
use cryptorun_core::types::name::Name;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::settings::Reader;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The maximum number of escalation levels. There is never a need for more levels than there are notification drivers.
const ESCALATION_LEVELS_MAX: usize = Notify::DRIVERS_MAX;
/// The keys that select a driver's kind. Each driver has exactly one.
const DRIVER_KINDS: [&str; 7] =
    ["pagerduty", "opsgenie", "slack", "webhook", "alertmanager", "command", "heartbeat"];
/// The minimum time before an approval request counts as unanswered. With a shorter time, the notification could still
/// be on its way to the approvers.
const UNANSWERED_AFTER_MIN: Millis = Millis::mins(1);

/// Reads the notification drivers and the escalation levels (`ladder`). Without escalation levels, all drivers are
/// notified at once.
pub(super) fn notify(r: &Reader) -> Notify {
    let map = r.map("notify");
    let drivers = drivers(&map, "drivers");
    let mut pagers = drivers.clone();
    pagers.retain(|_, it| !it.way.is_heartbeat());
    let ladder = match map.has("ladder") {
        true => read_escalation_levels(&map, &pagers),
        false if pagers.is_empty() => Vec::new(),
        false => vec![EscalationLevel { after: Millis::ZERO, ring: pagers.into_keys().collect() }],
    };
    Notify { drivers, ladder }
}

/// Reads the traffic drivers, which route clients to each scope's holder.
pub(super) fn traffic(r: &Reader, notify: &Notify) -> BTreeMap<Name, Driver> {
    let entries = r.entries("traffic").into_iter();
    let entries = entries.inspect(|(_, entry)| {
        entry.reject_empty("may_refuse", "the driver could no longer veto a move");
    });
    let refusing = entries.filter(|(_, entry)| entry.bool("may_refuse").optional() == Some(true));
    let refusing: BTreeSet<Name> = refusing.map(|(name, _)| Name::new(name)).collect();
    let mut drivers = drivers(r, "traffic");
    for (name, driver) in &mut drivers {
        driver.may_refuse = refusing.contains(name);
        if notify.drivers.contains_key(name) {
            r.problem("traffic", format!("{name} is also a driver under notify"), "balancer");
        }
        if !matches!(driver.way, Way::Webhook { .. } | Way::Command { .. }) {
            let way = driver.way.as_str();
            r.problem(
                "traffic",
                format!("{name}: {way} cannot route traffic; use a webhook or a command"),
                "",
            );
        }
    }
    drivers
}

fn drivers(r: &Reader, key: &str) -> BTreeMap<Name, Driver> {
    let entries = r.entries(key);
    if entries.len() > Notify::DRIVERS_MAX {
        let reason = format!("names {}; at most {}", entries.len(), Notify::DRIVERS_MAX);
        r.problem(key, reason, "");
    }
    let mut drivers = BTreeMap::new();
    for (name, entry) in entries {
        if !super::node::is_name(&name) {
            entry.problem("", "a driver's name may contain only A-Z a-z 0-9 . _ -", "pager");
        }
        let driver = driver(&entry);
        drivers.extend(driver.map(|driver| (Name::new(name), driver)));
    }
    drivers
}

fn driver(entry: &Reader) -> Option<Driver> {
    let url = |key: &str| {
        let field = entry.string(key).example("https://pager.example/cryptorun");
        let problem = || "must be an http://, https:// or file:// URL".to_owned();
        field.check(move |url| (!is_driver_url(url)).then(problem)).optional()
    };
    let webhook = url("webhook").map(|url| Way::Webhook { url });
    let alertmanager = url("alertmanager").map(|url| {
        let url = url.trim_end_matches('/').to_owned();
        Way::Alertmanager { url }
    });
    let argv = entry.strings("command");
    if argv.first().is_some_and(|program| !Path::new(program).is_absolute()) {
        entry.problem("command", "must begin with an absolute path", "[/usr/local/bin/page]");
    }
    let command = (!argv.is_empty()).then_some(Way::Command { argv });
    let pager = url("pagerduty").map(|url| Way::Pagerduty { url });
    let pager = pager.or(url("opsgenie").map(|url| Way::Opsgenie { url }));
    let slack = url("slack").map(|url| Way::Slack { url });
    let file = |key: &str, applies: bool| {
        let path = entry.path(key).example("/etc/cryptorun/pager.token").optional();
        match &path {
            Some(_) if !applies => entry.problem(key, "does not apply to this kind of driver", ""),
            Some(path) if !path.is_absolute() => {
                entry.problem(key, "must be an absolute path", "/etc/cryptorun/pager.token");
            }
            _ => {}
        }
        path
    };
    let needs_key = entry.has("pagerduty") || entry.has("opsgenie");
    let takes_token = entry.has("webhook") || entry.has("alertmanager") || entry.has("heartbeat");
    let bearer_file = file("key_file", needs_key).or(file("bearer_file", takes_token));
    if needs_key && !entry.has("key_file") {
        entry.problem(
            "key_file",
            "must name the file with the integration's key",
            "/etc/cryptorun/pager.key",
        );
    }
    if DRIVER_KINDS.into_iter().filter(|way| entry.has(way)).count() != 1 {
        let reason = format!("must have one of {}", DRIVER_KINDS.join(", "));
        entry.problem("", reason, "{webhook: \"https://pager.example/cryptorun\"}");
    }
    let heartbeat = url("heartbeat").map(|url| Way::Heartbeat { url });
    let way = webhook.or(alertmanager).or(command).or(pager).or(slack).or(heartbeat)?;
    let bearer_file = bearer_file.map(|path| path.display().to_string());
    Some(Driver { way, bearer_file, may_refuse: false })
}

fn read_escalation_levels(map: &Reader, drivers: &BTreeMap<Name, Driver>) -> Vec<EscalationLevel> {
    let mut ladder: Vec<EscalationLevel> = Vec::new();
    for entry in map.maps("ladder") {
        let after = entry.duration("after").example("5m").optional().map(Millis::from);
        let after = after.unwrap_or_default();
        let key = entry.key_or_alias("notify", "ring");
        let ring: Vec<Name> = entry.strings(key).into_iter().map(Name::new).collect();
        if ring.is_empty() {
            entry.problem(key, "names no driver", "[pager]");
        }
        for unknown in ring.iter().filter(|name| !drivers.contains_key(*name)) {
            entry.problem(key, format!("no driver {unknown} in this file"), "");
        }
        match ladder.last() {
            None if after != Millis::ZERO => {
                entry.problem("after", "must be 0s for the first step", "0s");
            }
            Some(before) if after <= before.after => {
                let reason = format!("must be later than {}, the step before", before.after);
                entry.problem("after", reason, "5m");
            }
            _ => {}
        }
        ladder.push(EscalationLevel { after, ring });
    }
    for name in drivers.keys() {
        if !ladder.iter().any(|level| level.ring.contains(name)) {
            map.problem("ladder", format!("never notifies {name}"), "");
        }
    }
    if ladder.len() > ESCALATION_LEVELS_MAX {
        map.problem(
            "ladder",
            format!("has {} steps; at most {ESCALATION_LEVELS_MAX}", ladder.len()),
            "",
        );
    }
    ladder
}

/// Reads a scope's policy for requests that approvers do not respond to.
pub(super) fn on_silence(entry: &Reader, people: u32) -> Option<OnSilence> {
    let map = entry.optional_map("on_silence")?;
    let after = map.duration("after").example("10m").required().map(Millis::from)?;
    let kinds = map.parsed_list::<Kind>("kinds");
    if kinds.is_empty() {
        map.problem("kinds", "names none", "[emergency]");
    }
    if kinds.contains(&Kind::Switchover) {
        map.problem("kinds", "cannot include switchover, whose holder is healthy", "[emergency]");
    }
    let enough = map.count("people").example("1").check(|n| {
        (!(1..=16).contains(n))
            .then(|| "must be from 1 to 16; one approval is always needed".to_owned())
    });
    let enough = enough.required()?;
    if enough >= people {
        let reason = format!("must be fewer than the scope's usual {people}");
        map.problem("people", reason, "1");
    }
    if after < UNANSWERED_AFTER_MIN {
        map.problem(
            "after",
            format!("must be at least {}", format_duration(UNANSWERED_AFTER_MIN)),
            "10m",
        );
    }
    let max_loss_rows = map.integer("max_loss_rows").example("1000").required()?;
    Some(OnSilence { after, kinds, people: enough, max_loss_rows })
}

/// Rejects an `on_silence` policy that could never apply: no driver exists, or the request expires first.
pub(super) fn check_on_silence(
    r: &Reader,
    notify: &Notify,
    approval: Millis,
    scopes: &BTreeMap<ScopeId, ScopePolicy>,
) {
    for (id, policy) in scopes {
        let Some(silence) = &policy.on_silence else { continue };
        if notify.ladder.is_empty() {
            let reason = format!("{id} has on_silence, which needs a notification driver");
            r.problem("notify", reason, "notify: {drivers: {pager: {webhook: …}}}");
        }
        if silence.after >= approval {
            let reason = format!(
                "{id}: on_silence after {} is too late, because a request expires after {}",
                format_duration(silence.after),
                format_duration(approval)
            );
            r.problem("scopes", reason, "on_silence: {after: 10m, …}");
        }
    }
}
