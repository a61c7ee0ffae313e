//! Tests of `cold import`.

use super::harness::{MockCluster, TestNode, assert_contains, run, serve};
use super::rendering::sessions;
use axum::body::Bytes;
use axum::extract::RawQuery;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use cryptorun_archive::import::batch::{Group, decode};
use cryptorun_archive::import::candle_batch;
use cryptorun_archive::imports::{self, ImportKind, ImportStatus};
use cryptorun_core::wire::{ImportedRows, Problem, SessionStatus};
use cryptorun_view::exit::Exit;
use insta::assert_snapshot;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Returns a cluster that first names the former holder `w1` and then the current holder `w2`, and the list of trade
/// groups that `w2` receives.
fn cluster() -> (MockCluster, Arc<Mutex<Vec<Group>>>) {
    let received: Arc<Mutex<Vec<Group>>> = Arc::default();
    let holders = Arc::new(Mutex::new(vec!["w2", "w1"]));
    let listed = async move || {
        let mut holders = holders.lock().unwrap();
        let holder = if holders.len() > 1 { holders.pop().unwrap() } else { holders[0] };
        let mut lease = sessions().remove(0).holds;
        lease[0].scope = "cold/global".parse().unwrap();
        let holds = |session: SessionStatus| {
            let writes = session.addresses.api.starts_with(holder);
            SessionStatus { holds: if writes { lease.clone() } else { Vec::new() }, ..session }
        };
        Json(sessions().into_iter().map(holds).collect::<Vec<_>>())
    };
    let former = async || {
        let kind = "https://cryptorun.dev/problems/not_the_writer".to_owned();
        let detail = "another region writes now".to_owned();
        (StatusCode::CONFLICT, Json(Problem { kind, detail, status: 409, ..Problem::default() }))
    };
    let list = received.clone();
    let writer = async move |body: Bytes| {
        let groups = decode(&body).unwrap();
        let counts = groups.iter().map(|group| ImportedRows {
            source: group.source(),
            new: group.trades.len() as u64 - 1,
            known: 1,
            ..ImportedRows::default()
        });
        let counts = Json(counts.collect::<Vec<_>>());
        list.lock().unwrap().extend(groups);
        counts
    };
    let path = "/v1/cold/import";
    let finish = post(async || r#"{"done":true}"#);
    let candles = async |body: Bytes| {
        let counts = |group: candle_batch::CandleGroup| ImportedRows {
            source: group.source(),
            new: group.rows.len() as u64,
            ..ImportedRows::default()
        };
        Json(Vec::from_iter(candle_batch::decode(&body).unwrap().into_iter().map(counts)))
    };
    let holder = Router::new()
        .route(path, post(writer))
        .route("/v1/cold/import/candles", post(candles))
        .route("/v1/cold/imports/finish", finish);
    let cluster = MockCluster::with_routes([("/v1/sessions", get(listed))])
        .unlisted_node("w1:7410", TestNode::Up(Router::new().fallback(former)))
        .unlisted_node("w2:7410", TestNode::Up(holder));
    (cluster, received)
}

#[tokio::test(start_paused = true)]
async fn import_follows_the_holder_and_unreadable_file_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("XBTUSD.csv");
    let line = format!("cryptorun cold import {} --source kraken", file.display());
    let (cluster, received) = cluster();
    std::fs::write(&file, "1767323045,45281.1,0.005\n1767323046,x,1\n").unwrap();
    let ran = run(&cluster, &line).await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Usage, ""));
    assert_contains(&ran.err, "XBTUSD.csv:2: price 'x' is not a number");
    assert!(cluster.sent_requests().is_empty());

    let ran = run(&cluster, &format!("{line} --skip-unreadable")).await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    assert_eq!(received.lock().unwrap().len(), 1);

    std::fs::write(&file, "1767323045,45281.1,0.005\n1767323046.5,45282,1\n").unwrap();
    let ran = run(&cluster, &format!("{line} --dry-run")).await;
    assert!(cluster.sent_requests().last().unwrap().contains("&name=XBTUSD.csv&dry_run=true"));
    let shown = ran.out.replace(&folder.path().display().to_string(), "FOLDER");
    assert_snapshot!(shown, @r"
    FOLDER/XBTUSD.csv: 2 trades
      form     text, separated by commas, decimal point
      columns  price = 2, quantity = 3, time = 1
      times    counted in s
      first    2026-01-02T03:04:05Z  kraken:BTC/USD  price 45281.1, quantity 0.005, taker unknown, no number
      last     2026-01-02T03:04:06.5Z  kraken:BTC/USD  price 45282, quantity 1, taker unknown, no number

    SOURCE          NEW  KNOWN  LEFT OUT
    kraken:BTC/USD  1    1      0
    nothing was written
    ");
}

#[tokio::test(start_paused = true)]
async fn skip_unreadable_still_rejects_bad_files_and_reused_ids() {
    let (folder, (cluster, _)) = (tempfile::tempdir().unwrap(), cluster());
    let write = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).display().to_string()
    };
    let unsorted = write(
        "a.csv",
        &("1690000000,x,1\n".repeat(11) + "1690000500,1,1\n1690000000,1,1\n1690000900,1,1\n"),
    );
    let days = [0, 86_400].map(|day| {
        write(&format!("{day}.csv"), &format!("id,time,price,qty\n1,{},1,1\n", 1_690_000_000 + day))
    });
    for (files, cause) in [
        (unsorted, "out of order"),
        (write("b.csv", "1690000000,x,1\n"), "not a number"),
        (days.join(" "), "--without-ids"),
    ] {
        let line = format!("cryptorun cold import {files} --source x:A/USD --skip-unreadable");
        let ran = run(&cluster, &line).await;
        assert!(ran.exit == Exit::Usage && ran.err.contains(cause), "{ran:?}");
    }
    assert!(cluster.sent_requests().is_empty());
}

/// Imports a zip archive whose members each have one trade or none, and returns the sources that were sent.
async fn import_archive(
    name: &str,
    members: &[(&str, bool)],
    options: &str,
) -> Result<Vec<String>, String> {
    let (folder, (cluster, received)) = (tempfile::tempdir().unwrap(), cluster());
    let path = folder.path().join(name);
    let mut archive = zip::ZipWriter::new(std::fs::File::create(&path).unwrap());
    for (member, has_trade) in members {
        archive.start_file(*member, zip::write::SimpleFileOptions::default()).unwrap();
        let rows = if *has_trade { "1690000000,5.8,1\n" } else { "" };
        std::io::Write::write_all(&mut archive, rows.as_bytes()).unwrap();
    }
    archive.finish().unwrap();
    let ran = run(&cluster, &format!("cryptorun cold import {} {options}", path.display())).await;
    let sources: Vec<String> = received.lock().unwrap().iter().map(Group::source).collect();
    if ran.exit == Exit::Done {
        return Ok(sources);
    }
    assert_eq!((ran.exit, sources), (Exit::Usage, Vec::new()), "{ran:?}");
    Err(ran.err)
}

#[tokio::test(start_paused = true)]
async fn archive_members_are_imported_only_under_their_own_pairs() {
    let members = [
        ("q/XBTUSD.csv", true),
        ("q/XBTEUR.csv", false),
        ("q/TUSD.csv", true),
        ("q/DOTXYZ.csv", true),
    ];
    let import = async |options| import_archive("quarter.zip", &members, options).await;
    let usd_and_eur = import("--source kraken --member *USD.csv --member q/*EUR.csv").await;
    assert_eq!(usd_and_eur.unwrap(), ["kraken:BTC/USD", "kraken:T/USD"]);
    assert_eq!(import("--source kraken:DOT/XYZ --member DOT*").await.unwrap(), ["kraken:DOT/XYZ"]);
    for (options, cause) in [
        ("--source kraken", "select members with --member"),
        ("--source kraken:T/USD --skip-unreadable", "names BTC/USD, not T/USD"),
        ("--source kraken:T/USD --member DOT*", "named after T/USD, and this one is not"),
        ("--source kraken --member ETH*", "no member matches"),
        ("--source kraken --member XBTEUR.csv", "it is empty"),
    ] {
        let error = import(options).await.unwrap_err();
        assert!(error.contains(cause), "{options}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn archive_or_folder_name_contradicting_the_source_is_rejected() {
    for (archive, member) in [("ETHUSD.zip", "2024.csv"), ("all.zip", "ETH-USD/2024.csv")] {
        let import = async |source| import_archive(archive, &[(member, true)], source).await;
        assert_eq!(import("--source x:ETH/USD").await.unwrap(), ["x:ETH/USD"]);
        assert!(
            import("--source x:BTC/USD").await.unwrap_err().contains("names ETH/USD, not BTC/USD")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn archive_of_candles_is_one_batch_and_its_omissions_are_reported() {
    let (folder, (cluster, _)) = (tempfile::tempdir().unwrap(), cluster());
    let path = folder.path().join("q.zip");
    let mut archive = zip::ZipWriter::new(std::fs::File::create(&path).unwrap());
    for (member, minutes) in [
        ("XBTUSD_60.csv", &[0, 60, 120, 6_000][..]),
        ("XBTUSD_1440.csv", &[0]),
        ("XBTUSD_120.csv", &[0, 120]),
        ("TUSD_60.csv", &[60]),
        ("ETHUSD_1.csv", &[]),
        ("ETHUSD_5.csv", &[]),
        ("DOTXYZ_60.csv", &[0]),
    ] {
        archive.start_file(member, zip::write::SimpleFileOptions::default()).unwrap();
        let rows: String = minutes
            .iter()
            .map(|it| format!("{},5,7,4,6,1.5,3\n", 1_704_067_200 + it * 60))
            .collect();
        std::io::Write::write_all(&mut archive, rows.as_bytes()).unwrap();
    }
    archive.finish().unwrap();
    let line = format!("cryptorun cold import {} --source kraken", path.display());
    let ran = run(&cluster, &line).await;
    assert!(ran.exit == Exit::Usage && ran.err.contains("--skip-unreadable"), "{ran:?}");
    assert!(cluster.sent_requests().is_empty());

    let ran = run(&cluster, &format!("{line} --skip-unreadable")).await;
    let shown = (ran.err + &ran.out).replace(&folder.path().display().to_string(), "");
    assert_snapshot!(shown.split("imported as").next().unwrap(), @r"
    skipped /q.zip/ETHUSD_1.csv and 1 more: it is empty
    skipped /q.zip/XBTUSD_120.csv: its interval, 2h, is not supported
    skipped /q.zip/DOTXYZ_60.csv: nothing says which pair this is
    another region writes now; waiting for the writer
    SOURCE          NEW  KNOWN  LEFT OUT
    kraken:BTC/USD  5    0      0
    kraken:T/USD    1    0      0
    /q.zip/XBTUSD_60.csv: holes that stay unknown, since data may be missing: 1
      the longest is from 2024-01-01T03:00:00Z to 2024-01-05T04:00:00Z, in /q.zip/XBTUSD_60.csv
      if nothing was traded in such holes, import with --quiet-holes
    ");
    let sent =
        Vec::from_iter(cluster.sent_requests().into_iter().filter(|it| it.starts_with("w2")));
    let [batch, finish] = &sent[..] else { panic!("{sent:?}") };
    assert!(
        batch.ends_with("&will_finish=true")
            && finish.contains("/finish?scope=cold%2Fglobal&id=I-"),
        "{sent:?}"
    );
}

fn problem(status: StatusCode, name: &str) -> (StatusCode, Json<Problem>) {
    let kind = format!("https://cryptorun.dev/problems/{name}");
    (status, Json(Problem { kind, status: status.as_u16(), ..Problem::default() }))
}

#[tokio::test(start_paused = true)]
async fn failed_import_reports_its_stop() {
    let folder = tempfile::tempdir().unwrap();
    let (trades, candles) = (folder.path().join("XBTUSD.csv"), folder.path().join("XBTUSD_60.csv"));
    std::fs::write(&trades, "1704067200,5,1\n").unwrap();
    std::fs::write(&candles, "1704067200,5,7,4,6,1.5,3\n").unwrap();
    let import = async || Json([ImportedRows { new: 1, ..ImportedRows::default() }]);
    let other = async || problem(StatusCode::CONFLICT, "other_candle");
    let holder = Router::new().route("/v1/cold/import", post(import)).fallback(other);
    let cluster = cluster().0.unlisted_node("w2:7410", TestNode::Up(holder));
    let ran = run(
        &cluster,
        &format!(
            "cryptorun cold import {} {} --source kraken",
            candles.display(),
            trades.display()
        ),
    )
    .await;
    assert!(ran.exit == Exit::Refused && ran.err.contains("the import is incomplete"), "{ran:?}");
    assert!(cluster.sent_requests().last().unwrap().ends_with("&stopped=true"));
}

#[tokio::test(start_paused = true)]
async fn batches_overlap_and_resume_with_the_first_that_failed() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("XBTUSD.csv");
    // A batch has at most 200 days.
    let rows: String =
        (0..1_000).map(|day| format!("{},5,1\n", 1_600_000_000 + day * 86_400)).collect();
    std::fs::write(&file, rows).unwrap();
    let has_failed = Arc::new(AtomicBool::new(false));
    let import = async move |RawQuery(query): RawQuery, body: Bytes| {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if query.unwrap().contains("batch=2") && !has_failed.swap(true, Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_secs(5)).await;
            return Err(problem(StatusCode::CONFLICT, "not_the_writer"));
        }
        let new = decode(&body).unwrap()[0].trades.len() as u64;
        Ok(Json([ImportedRows { new, ..ImportedRows::default() }]))
    };
    let holder =
        Router::new().route("/v1/cold/import", post(import)).fallback(async || r#"{"done":true}"#);
    let cluster = cluster().0.unlisted_node("w2:7410", TestNode::Up(holder));
    let line = format!("cryptorun cold import {} --source kraken -o json", file.display());
    let report: serde_json::Value = serde_json::from_str(&run(&cluster, &line).await.out).unwrap();
    assert_eq!(report["sources"][0]["new"], 1_000);
    let sent = cluster.sent_requests().into_iter().filter(|it| it.starts_with("w2"));
    let order =
        sent.filter_map(|it| Some(it.split_once("&batch=")?.1.replace("&will_finish=true", "")));
    assert_eq!(
        order.collect::<Vec<_>>(),
        ["0", "1", "2&after=1", "3&after=2", "4&after=3", "2", "3", "4&after=3"]
    );
}

#[tokio::test(start_paused = true)]
async fn list_shows_kinds_and_what_to_do_about_unfinished_imports() {
    let import = |id: &str, kind, candles, state: &str| ImportStatus {
        id: id.to_owned(),
        kind,
        by: "ana".to_owned(),
        name: "q.zip".to_owned(),
        rows: [("kraken:BTC/USD".to_owned(), 9)].into(),
        candles,
        state: state.to_owned(),
        ..ImportStatus::default()
    };
    let listed = [
        import("I-2", ImportKind::Candles, 9, imports::UNFINISHED),
        import("I-1", ImportKind::Trades, 0, imports::STORED),
    ];
    let worker = TestNode::Up(Router::new().route("/v1/cold/imports", serve(listed)));
    let cluster =
        cluster().0.unlisted_node("w1:7410", worker.clone()).unlisted_node("w2:7410", worker);
    assert_snapshot!(run(&cluster, "cryptorun cold imports").await.out, @r"
    ID   AT                    BY   KIND     STATE       TRADES  CANDLES  SOURCES         FILES
    I-2  1970-01-01T00:00:00Z  ana  candles  unfinished  0       9        kraken:BTC/USD  q.zip
    I-1  1970-01-01T00:00:00Z  ana  trades   stored      9       0        kraken:BTC/USD  q.zip
    I-2 stopped before its end; run the same command again to add the rest, or remove it with: cryptorun cold revert I-2
    ");
}
