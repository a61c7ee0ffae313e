use super::*;
use cryptorun_core::model::scope::{Mode, ScopeId, Tier};
use cryptorun_core::types::name::Name;
use cryptorun_core::types::time::{Millis, Profile};

const NODE: &str = include_str!("../../../config/node.yaml");
const CLUSTER: &str = include_str!("../../../config/cluster.yaml");
const SOURCES: &str = include_str!("../../../config/data_sources.yaml");

/// Returns the text of the problems in an invalid cluster file.
fn problems(text: &str) -> String {
    read_cluster_text("cluster.yaml", text, None).unwrap_err().to_string()
}

#[track_caller]
fn assert_rejected(text: &str, cause: &str) {
    let problems = problems(text);
    assert!(problems.contains(cause), "{cause} is not in\n{problems}");
}

#[test]
fn shipped_config_files_are_valid() {
    let node = read_node_text("node.yaml", NODE).unwrap();
    assert_eq!((node.node, node.region.as_str(), node.peers.len()), (1, "us-east-1", 2));
    assert!(node.log_json);
    let sources = read_sources_text("data_sources.yaml", SOURCES).unwrap();
    assert_eq!(sources.error_permille, Some(50));
    let cluster = read_cluster_text("cluster.yaml", CLUSTER, Some(&sources)).unwrap();
    assert_eq!(cluster.timing.profile, Profile::Wan);
    assert_eq!(cluster.limits, cryptorun_core::model::config::Limits::default());
    let warm = &cluster.scopes[&ScopeId::new(Tier::Warm, "global")];
    assert_eq!((warm.people, warm.mode, warm.members.len()), (2, Mode::Approve, 3));
}

#[test]
fn all_problems_in_a_node_file_are_reported_together() {
    let text = "node: 0\nregion: us/east\nlisten: {api: nowhere, raft: 127.0.0.1:7402}\n\
                peers: [{node: 2, region: us-west-2, raft: host, api: 'host:1'}]\ndate: /x\n\
                set_clock: [chronyc]\n";
    let problems = read_node_text("node.yaml", text).unwrap_err().to_string();
    for part in [
        "node: 0: must be at least 1",
        "region: 'us/east': may contain only",
        "data: is missing",
        "tls.cert: is missing",
        "listen.api: 'nowhere'",
        "listen.health: is the same address as listen.raft",
        "peers[0].raft: 'host': must be host:port",
        "date: is not a known key (for example data)",
        "set_clock: a list: chronyc must be an absolute path",
    ] {
        assert!(problems.contains(part), "{part} is not in {problems}");
    }
}

#[test]
fn scope_with_too_few_approvers_is_rejected() {
    let text = CLUSTER
        .replace("  ben: { roles: [approver] }\n  eve: { roles: [admin] }\n", "")
        .replace("    grants:\n      - { role: approver, tier: warm, region: us-west-2 }\n", "");
    let cause = "moving warm/global needs 2 approvers, but only 1 would have the approver role";
    assert_rejected(&text, cause);
}

#[test]
fn rtt_too_long_for_the_profile_is_rejected() {
    let text = CLUSTER.replace("profile: wan", "profile: local");
    assert_rejected(&text, "heartbeat 50 ms < (rtt 150 ms + fsync 5 ms) / 0.75");
}

#[test]
fn residency_forbids_members_in_other_regions() {
    let text = CLUSTER.replace("members: [eu-west-1]", "members: [eu-west-1, us-east-1]");
    assert_rejected(&text, "scopes.warm/eu.members");
    let sources = read_sources_text("data_sources.yaml", SOURCES).unwrap();
    let text = CLUSTER.replace("    residency: eu-west-1     #", "    #");
    let problems = read_cluster_text("cluster.yaml", &text, Some(&sources)).unwrap_err();
    assert!(problems.to_string().contains("dataset candles-eu, which may not leave eu-west-1"));
}

#[test]
fn resident_pair_may_be_in_no_scope_without_that_residency() {
    let cold = "cold/global: { symbols: [BTC/USD, ETH/USD]";
    let text = CLUSTER.replace(cold, "cold/global: { symbols: [BTC/USD, BTC/EUR]");
    let overlap = "cold/global names BTC/EUR, which warm/eu keeps in eu-west-1";
    assert!(problems(&text).contains(overlap));
    assert!(problems(&text.replace("symbols: [BTC/EUR]", "symbols: ['*/EUR']")).contains(overlap));
    let by_rule = CLUSTER.replace(cold, "cold/global: { symbols: ['*/EUR']");
    read_cluster_text("cluster.yaml", &by_rule, None).expect("a rule skips resident pairs");
}

#[test]
fn cluster_file_overrides_detection_time_from_data_sources() {
    let sources = SOURCES.replace("unhealthy_timeout: \"60s\"", "unhealthy_timeout: \"7s\"");
    let sources = read_sources_text("data_sources.yaml", &sources).unwrap();
    let cluster = read_cluster_text("cluster.yaml", CLUSTER, Some(&sources)).unwrap();
    assert_eq!(cluster.limits.detection, Millis::secs(7));
    let own = CLUSTER.replace("# detection:", "detection:");
    let cluster = read_cluster_text("cluster.yaml", &own, Some(&sources)).unwrap();
    assert_eq!(cluster.limits.detection, Millis::secs(60));
}

#[test]
fn every_key_of_the_shipped_data_sources_takes_effect() {
    let changed = SOURCES.replace("\"60s\"", "7s").replace("0.05", "0.2");
    let sources = read_sources_text("data_sources.yaml", &changed).unwrap();
    let keys =
        sources.effects(&read_cluster_text("cluster.yaml", CLUSTER, Some(&sources)).unwrap());
    assert_eq!(keys.len(), 7, "{keys:?}");
    assert!(keys.iter().all(|it| !it.effect.contains("overridden")), "{keys:?}");
}

#[test]
fn duplicated_keys_are_compared_with_the_cluster_file() {
    let text = "cold: {streaming: {replication: {enable: true, primary_region: us-west-2, \
                secondary_regions: [us-east-1]}}}\ntiers: {hot: {slo: {target: 1s}}}\n\
                venues: {kraken: {symbols: [BTC/USD]}}\n";
    let sources = read_sources_text("data_sources.yaml", text).unwrap();
    let keys =
        sources.effects(&read_cluster_text("cluster.yaml", CLUSTER, Some(&sources)).unwrap());
    let contradicted: Vec<bool> = keys.iter().map(|it| it.contradicted).collect();
    assert_eq!(contradicted, [false, true, true, false, false], "{keys:?}");
}

#[test]
fn cluster_file_overrides_error_rate_from_data_sources() {
    let sources = SOURCES.replace("error_rate_threshold: 0.05", "error_rate_threshold: 0.2");
    let sources = read_sources_text("data_sources.yaml", &sources).unwrap();
    let own = CLUSTER.replace("# error_rate_max:", "error_rate_max:");
    let read = |text: &str| read_cluster_text("cluster.yaml", text, Some(&sources));
    assert_eq!(read(CLUSTER).unwrap().limits.errors_max_permille, 200);
    assert_eq!(read(&own).unwrap().limits.errors_max_permille, 50);
    let wrong = own.replace("error_rate_max: 0.05", "error_rate_max: 5");
    let problems = read(&wrong).unwrap_err().to_string();
    assert!(problems.contains("limits.error_rate_max"), "{problems}");
}

#[test]
fn reserved_audit_names_are_rejected_as_user_ids() {
    for id in ["time", "controller"] {
        let text = CLUSTER.replace("  eve:", &format!("  {id}:"));
        assert_rejected(&text, &format!("{id} is reserved in the audit log"));
    }
}

const NOTIFY: &str = "\nnotify:\n  drivers:\n    pager: { webhook: 'https://pager.example/x', \
    bearer_file: /etc/token }\n    phone: { command: [/bin/page, ana] }\n  ladder:\n    \
    - { ring: [pager] }\n    - { after: 5m, ring: [phone] }\n";

fn cluster_with_on_silence(text: &str) -> String {
    CLUSTER.replace("    # on_silence: {", "    on_silence: {").replace("after: 10m", text)
}

#[test]
fn notify_and_on_silence_sections_are_parsed() {
    let cluster = read_cluster_text("cluster.yaml", CLUSTER, None).unwrap();
    assert_eq!(cluster.notify, Default::default(), "the shipped file has no drivers");
    let text = cluster_with_on_silence("after: 10m") + NOTIFY;
    let cluster = read_cluster_text("cluster.yaml", &text, None).unwrap();
    let ladder: Vec<_> = cluster.notify.ladder.iter().map(|r| (r.after, &*r.ring[0])).collect();
    assert_eq!(ladder, [(Millis::ZERO, "pager"), (Millis::mins(5), "phone")]);
    let policy = cluster.scopes[&ScopeId::new(Tier::Warm, "global")].on_silence.clone().unwrap();
    assert_eq!((policy.after, policy.people, policy.max_loss_rows), (Millis::mins(10), 1, 1000));
    // Without the `ladder` key, which lists the escalation levels, all drivers are notified at once.
    let flat = format!("{CLUSTER}{}", NOTIFY.split("  ladder").next().unwrap());
    let cluster = read_cluster_text("cluster.yaml", &flat, None).unwrap();
    assert_eq!(cluster.notify.ladder[0].ring.len(), 2);
}

#[test]
fn invalid_notify_and_on_silence_settings_are_rejected() {
    let found = problems(
        &(CLUSTER.to_owned()
            + "\nnotify:\n  drivers:\n    a: { webhook: 'ftp://x/' }\n    b: { webhook: 'http://x/', \
               alertmanager: 'http://y/' }\n    c: { command: [page], bearer_file: t }\n    d: { command: \
               [/bin/d] }\n  ladder:\n    - { after: 1s, ring: [d, z] }\n    - { after: 1s, ring: [] }\n"),
    );
    for part in [
        "notify.drivers.a.webhook: 'ftp://x/'",
        "notify.drivers.b: must have one of pagerduty, opsgenie, slack, webhook, alertmanager",
        "notify.drivers.c.command: ",
        "notify.drivers.c.bearer_file: 't': does not apply to this kind of driver",
        "no driver z in this file",
        "notify.ladder[0].after: '1s': must be 0s for the first step",
        "notify.ladder[1].after: '1s': must be later than",
        "notify.ladder[1].ring: ",
        "never notifies c",
    ] {
        assert!(found.contains(part), "{part} is not in\n{found}");
    }
    assert_rejected(&cluster_with_on_silence("after: 10m"), "needs a notification driver");
    let after = |span: &str| cluster_with_on_silence(&format!("after: {span}")) + NOTIFY;
    assert_rejected(&after("30m"), "is too late, because a request expires after 30m");
    assert_rejected(&after("1s"), "must be at least 1m");
    let edited = |old: &str, new: &str| after("10m").replace(old, new);
    assert_rejected(&edited("people: 1,", "people: 2,"), "must be fewer than the scope's usual 2");
    assert_rejected(&edited("[emergency]", "[switchover]"), "cannot include switchover");
}

const TRAFFIC: &str = "
traffic:
  balancer: { command: [/bin/lead, /run/haproxy.sock] }
  hold: { webhook: 'https://x/', may_refuse: true }
";

#[test]
fn traffic_drivers_are_parsed_and_validated() {
    let cluster = read_cluster_text("cluster.yaml", &(CLUSTER.to_owned() + TRAFFIC), None).unwrap();
    assert_eq!(cluster.driver(&"balancer".into()).unwrap().way.as_str(), "command");
    let asked = ["balancer", "hold"].map(|name| cluster.traffic[&Name::new(name)].may_refuse);
    assert_eq!(asked, [false, true]);
    let ladder = NOTIFY.replace("bearer_file: /etc/token }", "may_refuse: true }");
    // The `may_refuse` option is valid only for traffic drivers, not for notification drivers.
    assert_rejected(&(CLUSTER.to_owned() + &ladder), "may_refuse");
    let wrong = TRAFFIC.replace("balancer: {", "pager: { alertmanager: 'http://x/',");
    let text = CLUSTER.to_owned() + NOTIFY + &wrong;
    assert_rejected(&text, "pager is also a driver under notify");
    assert_rejected(&text, "alertmanager cannot route traffic");
}

#[test]
fn written_configuration_round_trips() {
    let text = cluster_with_on_silence("after: 10m") + NOTIFY + TRAFFIC;
    for text in [CLUSTER, &text, &text.replace("aliases: [us-east]", "aliases: []")] {
        let config = read_cluster_text("cluster.yaml", text, None).unwrap();
        let written = write_cluster(&config);
        let read = read_cluster_text("written", &written, None);
        assert_eq!(read.as_ref(), Ok(&config), "{written}");
        check_cluster(&config).unwrap();
    }
}

/// Returns a cluster file in which `warm/global` and `cold/global` have these keys.
fn with_market(warm: &str, cold: &str) -> String {
    format!(
        "cluster: c\nregions: {{a: {{node: 1, raft: 'h:1', api: 'h:2'}}}}\npeople: {{ana: {{roles: [admin]}}}}\n\
         scopes:\n  warm/global: {{primary: a, {warm}}}\n  cold/global: {{primary: a, {cold}}}\n"
    )
}

#[test]
fn rule_is_read_as_typed_and_described_exactly_for_approvers() {
    let named = "symbols: [BTC/USD]";
    let before = read_cluster_text("f", &with_market(named, named), None).unwrap();
    let warm = "symbols: [btc-usd, '*/usd'], exclude: [usdt_usd, USDC/*], min_turnover: $250k, top: 1_000, lookback: 1y";
    let cold = "symbols: ['.*/USD'], min_turnover: 1e6, liquidity: yes";
    let after = read_cluster_text("f", &with_market(warm, cold), None).unwrap();
    check_cluster(&after).unwrap();
    let shown = serde_json::to_string(&after).unwrap();
    assert_eq!(read_cluster_text("f", &shown, None).unwrap(), after);
    let edits = before.edits_to(&after).unwrap();
    let lines: Vec<String> = edits.iter().flat_map(|edit| edit.describe_changes()).collect();
    let expected = [
        "scopes.warm/global.symbols: add */USD",
        "scopes.warm/global.exclude: add USDC/*, USDT/USD",
        "scopes.warm/global.min_turnover: – → 250k",
        "scopes.warm/global.top: – → 1000",
        "scopes.warm/global.lookback: – → 365d",
        "scopes.cold/global.symbols: add */USD",
        "scopes.cold/global.symbols: remove BTC/USD",
        "scopes.cold/global.min_turnover: – → 1m",
        "scopes.cold/global.liquidity: false → true",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn mistakes_in_a_rule_are_explained() {
    for (warm, cause) in [
        (
            "symbols: [*/USD]",
            "line 5 has a pattern without quotes, and YAML reads a leading * as an alias: write \"*/USD\"",
        ),
        ("symbols: [BTC/USD, *-usd]", "write \"*-usd\""),
        ("symbols: ['*/USD'], exclude: [*UP/USD]", "write \"*UP/USD\""),
        ("symbols: *common", "unknown anchor"),
        ("symbols: ['BTC*']", "is not a pair like BTC/USD or a pattern like */USD"),
        ("symbols: [BTC/USD], top: 5", "top: 5: applies only to patterns"),
        ("symbols: ['*/USD'], top: 0", "must be from 1 to 2500"),
        ("symbols: ['*/USD'], min_turnover: '1,5m'", "is not a whole amount"),
        ("symbols: [BTC/USD, '*/USD'], exclude: [btc/usd]", "BTC/USD is also in `symbols`"),
        ("symbols: [BTC/USD], lookback: 6m", "m means minutes"),
        ("symbols: [BTC/USD], lookback: 1y", "must not exceed the retention of cold/global, 90d"),
        ("symbols: [BTC/USD], liquidity: true", "only a cold scope stores liquidity"),
    ] {
        assert_rejected(&with_market(warm, "symbols: [BTC/USD], retention: 90d"), cause);
    }
    let without_cold = with_market("symbols: [BTC/USD], lookback: 7d", "people: 1");
    assert_rejected(&without_cold, "needs the scope cold/global");
}
