use super::*;

#[derive(Debug, PartialEq)]
struct Node {
    region: String,
    api: std::net::SocketAddr,
    heartbeat: Duration,
    queue: u64,
    seeds: Vec<std::net::SocketAddr>,
    disks: Vec<(String, u64)>,
}

fn node(r: &Reader) -> Option<Node> {
    let listen = r.map("listen");
    let region = r.string("region").example("us-east-1").required();
    let api = listen.parsed("api").example("127.0.0.1:7400").required();
    let heartbeat = r
        .duration("heartbeat")
        .example("500ms")
        .check(|d| (d.as_millis() < 10).then(|| "must be at least 10ms".into()))
        .default(Duration::from_millis(500));
    let queue = r.size("queue").default(8 << 30);
    let seeds = r.parsed_list("seeds");
    let disks = r
        .entries("disks")
        .into_iter()
        .filter_map(|(name, disk)| Some((name, disk.size("limit").required()?)))
        .collect();
    Some(Node { region: region?, api: api?, heartbeat, queue, seeds, disks })
}

fn read(text: &str) -> Result<Node, SettingsProblems> {
    Reader::parse("node.yaml", text)?.build(node)
}

#[test]
fn valid_file_yields_values_and_defaults() {
    let text = "
region: us-east-1
listen: { api: '127.0.0.1:7400' }
heartbeat: 50ms
seeds: ['127.0.0.1:7401', '127.0.0.1:8401']
disks:
  fast: { limit: 64MiB }
  slow: { limit: 1TiB }
queue:
";
    let node = read(text).unwrap();
    assert_eq!(node.heartbeat, Duration::from_millis(50));
    assert_eq!(node.queue, 8 << 30, "an empty value is an absent one");
    assert_eq!(node.seeds.len(), 2);
    assert_eq!(node.disks, [("fast".to_owned(), 64 << 20), ("slow".to_owned(), 1 << 40)]);
}

#[test]
fn all_problems_are_reported_together_with_details() {
    let text = "
region: 7
heartbeat: 5ms
queue: 8 gigs
seeds: [here, '127.0.0.1:1']
disks: { fast: {} }
listne: { api: '127.0.0.1:7400' }
";
    let problems = read(text).unwrap_err();
    let expected = "\
node.yaml: 7 problems
  region: 7: must be text: write \"7\" (for example us-east-1)
  listen.api: is missing (for example 127.0.0.1:7400)
  heartbeat: '5ms': must be at least 10ms (for example 500ms)
  queue: '8 gigs': must be a number and one of B, KiB, MiB, GiB, TiB (for example 64MiB)
  seeds[0]: 'here': invalid socket address syntax
  disks.fast.limit: is missing (for example 64MiB)
  listne: is not a known key (for example listen)";
    assert_eq!(problems.to_string(), expected);
}

#[test]
fn unknown_keys_are_rejected_at_any_depth() {
    let text = "
region: us-east-1
listen: { api: '127.0.0.1:7400', apii: x }
disks: { fast: { limit: 1MiB, burst: 2MiB } }
";
    let keys: Vec<String> =
        read(text).unwrap_err().list.into_iter().map(|problem| problem.key).collect();
    assert_eq!(keys, ["listen.apii", "disks.fast.burst"]);
}

#[test]
fn non_mapping_file_is_rejected() {
    for text in ["- a\n- b", "just text", "a: [", "a: 1\na: 2"] {
        assert_eq!(read(text).unwrap_err().list.len(), 1, "{text}");
    }
    let missing: Vec<_> = read("").unwrap_err().list.into_iter().map(|p| p.key).collect();
    assert_eq!(missing, ["region", "listen.api"]);
}

#[test]
fn durations_and_sizes_need_a_number_and_a_unit() {
    for (text, millis) in [("500ms", 500), ("60s", 60_000), ("30m", 1_800_000), ("24h", 86_400_000)]
    {
        let duration = parse_duration(text).unwrap();
        assert_eq!(duration.as_millis(), millis);
        assert_eq!(parse_duration(&show_duration(duration)), Ok(duration));
    }
    for (text, bytes) in [("512B", 512), ("64MiB", 64 << 20), ("8GiB", 8 << 30)] {
        assert_eq!(parse_size(text), Ok(bytes));
        assert_eq!(show_size(bytes), text);
    }
    for (text, millis) in [
        ("60 s", 60_000),
        ("60S", 60_000),
        ("1.5s", 1_500),
        ("1h30m", 5_400_000),
        ("10 minutes", 600_000),
        ("PT1M30S", 90_000),
        ("2w", 14 * 86_400_000),
        ("1 year", 365 * 86_400_000),
        ("P2DT1H", 176_400_000),
    ] {
        assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
    }
    for (text, bytes) in
        [("8 GiB", 8 << 30), ("8Gi", 8 << 30), ("1.5MiB", 3 << 19), ("64mib", 64 << 20)]
    {
        assert_eq!(parse_size(text), Ok(bytes), "{text}");
    }
    let too_long = "99999999999999999999s";
    for text in ["60", "-1s", "s", "30m1h", "0.0001s", too_long, "1M", "P1M", "1.s.", ".", ""] {
        assert!(parse_duration(text).is_err(), "accepted {text:?}");
    }
    for text in ["64MB", "64G", "64", "MiB", "99999999999TiB"] {
        assert!(parse_size(text).is_err(), "accepted {text:?}");
    }
    assert_eq!(show_duration(Duration::ZERO), "0ms");
}

#[test]
fn all_supported_encodings_yield_the_same_settings() {
    let text = "region: us-east-1\r\nlisten: { api: '127.0.0.1:7400' } # · wide\r\n";
    let units: Vec<u16> = text.encode_utf16().collect();
    let wide =
        |bytes: fn(u16) -> [u8; 2]| units.iter().flat_map(|u| bytes(*u)).collect::<Vec<u8>>();
    let (le, be) = (wide(u16::to_le_bytes), wide(u16::to_be_bytes));
    let good = read(text).unwrap();
    for (name, bytes) in [
        ("utf-8 with a mark", [b"\xEF\xBB\xBF", text.as_bytes()].concat()),
        ("utf-16 le with a mark", [b"\xFF\xFE", &*le].concat()),
        ("utf-16 be with a mark", [b"\xFE\xFF", &*be].concat()),
        ("old mac", text.replace("\r\n", "\r").into_bytes()),
        ("documents of nothing around it", format!("---\n{text}---\n").into_bytes()),
    ] {
        let found = Reader::decode("node.yaml", &bytes).and_then(|reader| reader.build(node));
        assert_eq!(found.as_ref(), Ok(&good), "{name}");
    }
    let message = |bytes: &[u8]| Reader::decode("x", bytes).err().unwrap().to_string();
    assert!(message(b"a: 1\nb: \xB7").contains("line 2): save it as UTF-8"));
    assert!(message(b"a: 1\nb: 2 \0").contains("zero byte in line 2"));
    assert!(message(b"\xFF\xFEa").contains("not valid UTF-16LE"));
    assert!([le, be].iter().all(|it| message(it).contains("UTF-16 without a byte order mark")));
}

#[test]
fn a_secret_is_read_exactly_or_rejected() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        read_secret(file.path().to_str().unwrap()).map_err(|error| error.to_string())
    };
    for bytes in ["k\u{e9}\n".as_bytes(), b"\xEF\xBB\xBFk\xC3\xA9\r\n", b"\xFF\xFEk\0\xE9\0"] {
        assert_eq!(read(bytes).as_deref(), Ok("k\u{e9}"));
    }
    for bytes in [b"k\xE9".as_slice(), b"k\0\xE9\0"] {
        assert!(read(bytes).unwrap_err().contains("save it as UTF-8"));
    }
}

#[test]
fn tabs_and_non_ascii_spaces_are_reported_by_line() {
    let message = |text: &str| read(text).unwrap_err().to_string();
    assert!(message("listen:\n\tapi: x\n").contains("line 2 is indented by a tab"));
    assert!(
        message("listen:\n  api: x\n\u{a0} y: z\n").contains("line 3 is indented by a character")
    );
    assert!(message("a: 1\nb:\u{a0}2\nc: 3\n").contains("line 2 has a character after its colon"));
    assert!(message("```yaml\na: 1\n```\n").contains("line 1 is a Markdown fence"));
    assert!(message("region: “us-east-1”").contains("typographic quotes: write \"us-east-1\""));
}

#[test]
fn merge_keys_anchors_and_quoted_values_are_read() {
    let text = "
x-disk: &disk { <<: { limit: 1MiB } }
region: ' us-east-1 '
listen: { api: '127.0.0.1:7400' }
disks: { fast: { <<: *disk }, slow: { <<: *disk, limit: 2MiB } }
";
    assert_eq!(
        read(text).unwrap().disks,
        [("fast".to_owned(), 1 << 20), ("slow".to_owned(), 2 << 20)]
    );
    let text = "on: 'Yes'\ncount: '2'\nlarge: 1e+06\nrate: '0.5'\n";
    let read = Reader::parse("x", text).unwrap().build(|r| {
        let (on, count) = (r.bool("on").required(), r.count("count").required());
        let (large, rate) = (r.integer("large").required(), r.number("rate").required());
        Some((on?, count?, large?, rate?))
    });
    assert_eq!(read, Ok((true, 2, 1_000_000, 0.5)));
}

#[test]
fn out_of_range_number_is_rejected_not_truncated() {
    let wrong =
        Reader::parse("x", "count: 5000000000").unwrap().build(|r| r.count("count").required());
    assert!(wrong.unwrap_err().to_string().contains("must be at most 4294967295"));
}

#[test]
fn empty_key_counts_as_absent_unless_explicitly_rejected() {
    let reader = || Reader::parse("x", "members:\nresidency:\n").unwrap();
    assert_eq!(
        reader().build(|r| Some((r.has("members"), r.has("residency")))),
        Ok((false, false))
    );
    let guarded = reader().build(|r| {
        r.reject_empty("residency", "its data could go anywhere");
        r.reject_empty("absent", "that is meant");
        Some((r.has("members"), r.has("residency")))
    });
    let message = guarded.unwrap_err().to_string();
    assert!(
        message.contains("1 problem\n  residency: is empty, and its data could go anywhere"),
        "{message}"
    );
}

#[test]
fn addresses_are_normalized_and_must_be_dialable() {
    for (text, expected) in [
        ("https://node.example:7400/", "node.example:7400"),
        ("HTTPS://node.example:7400", "node.example:7400"),
        ("10.0.0.1:7400", "10.0.0.1:7400"),
        ("[::1]:7400", "[::1]:7400"),
    ] {
        assert_eq!(parse_address(text).as_deref(), Ok(expected));
    }
    for (text, reason) in [
        ("0.0.0.0:7400", "at which other hosts reach it"),
        ("[::]:7400", "at which other hosts reach it"),
        ("::1:7400", "brackets before its port: [::1]:7400"),
        ("fe80::a:b", "needs brackets"),
        ("http://node:7400", "mutual TLS"),
        ("node:7400/v1", "without a path"),
        ("node:0", "port from 1 to 65535"),
        ("node", "host:port"),
        (":7400", "host:port"),
    ] {
        let message = parse_address(text).unwrap_err().to_string();
        assert!(message.contains(reason), "{text}: {message}");
    }
    assert_eq!(parse_listen("0.0.0.0:7400").map(|at| at.port()), Ok(7400));
    assert!(parse_listen("localhost:7400").unwrap_err().0.contains("127.0.0.1:7400"));
}

#[test]
fn paths_with_tilde_or_variables_are_rejected() {
    let path = |text: &str| {
        let reader = Reader::parse("x", &format!("data: '{text}'")).unwrap();
        reader.build(|r| r.path("data").required()).map_err(|problems| problems.to_string())
    };
    assert_eq!(path("data/node~1"), Ok(PathBuf::from("data/node~1")));
    for text in ["~/data", "$HOME/data", "${HOME}/data"] {
        assert!(path(text).unwrap_err().contains("write the full path"), "{text}");
    }
}
