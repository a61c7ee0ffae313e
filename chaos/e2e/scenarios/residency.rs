//! Checks that cold data which is restricted to the European region never leaves that region. The test imports rows
//! with a unique marker, which must appear in no file or log of the other regions. Requests to move the scope must be
//! rejected.

use crate::Arguments;
use crate::judge::run_case;
use crate::verdict::check;
use crate::world::{LabConfig, World, replace_in_config};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::ColdTable;
use cryptorun_lab::demo::{Lab, REGIONS};
use cryptorun_lab::probe::{Result, ensure, fail, wait_for};
use std::fs;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

const NAME: &str = "residency";
/// The region that the data must stay in.
pub const HOME_REGION: &str = REGIONS[2];
const OTHER_REGION: &str = REGIONS[0];
/// The marker to search for: a currency that no venue lists.
const MARKER: &str = "EUMARK";
const ROWS: u64 = 500;
const WAIT_TIMEOUT: Millis = Millis::secs(60);

pub async fn run(arguments: &Arguments) -> Result {
    let config = LabConfig { cold_tables: true, setup: Some(&add_scope), ..LabConfig::default() };
    run_case(&config, NAME, arguments, run_in_lab).await
}

async fn run_in_lab(world: &World) -> Result {
    let marked = world.write_trades_csv(ROWS)?;
    let source = format!("kraken:{MARKER}/EUR");
    let import = async || {
        let args = ["cold", "import", "--group", "eu", "--source", &source, &marked];
        let output = world.ana().run_cli(&args).await?;
        ensure(output.code == 0, &output)
    };
    wait_for("the import into cold/eu", WAIT_TIMEOUT, import).await?;
    let tables: Vec<ColdTable> = world.cli_json(&["cold", "ls"]).await?;
    let eu: Vec<_> = tables.iter().filter(|table| &*table.scope.group == "eu").collect();
    let holds = eu.iter().all(|it| it.region.as_str() == HOME_REGION)
        && eu.iter().any(|it| it.rows >= ROWS);
    let text = eu.iter().map(|it| format!("{} {}: {} rows", it.region, it.table, it.rows));
    check("only the home region has the rows", holds, text.collect::<Vec<_>>().join(", "));

    for args in [&["--execute", "--reason", "to see"][..], &[]] {
        let command =
            ["replication", "switchover", "--tier", "cold", "--group", "eu", "--to", OTHER_REGION];
        let output = world.ana().run_cli(&[&command[..], args].concat()).await?;
        let text = output.to_string().replace('\n', " · ");
        let holds = output.code != 0 && text.contains(HOME_REGION);
        check("the CLI refuses to move the scope", holds, text);
    }
    // The CLI rejects the move without sending it. A request sent directly to the API must be rejected too.
    let body = format!(
        r#"{{"tier":"cold","group":"eu","to":"{OTHER_REGION}","reason":"to see","dry_run":false}}"#
    );
    let (status, output) = wait_for("the leader's response", WAIT_TIMEOUT, async || {
        for node in 0..REGIONS.len() {
            let (body, path) = (body.clone().into_bytes(), "/v1/promotions");
            let (status, output) = world.ana().post(node, path, "residency-1", body).await?;
            if !matches!(status, 307 | 503) {
                return Ok((status, String::from_utf8_lossy(&output).into_owned()));
            }
        }
        fail("there is no leader")
    })
    .await?;
    let holds = (400..500).contains(&status) && output.contains("its data stays in");
    check("the API refuses to move the scope", holds, format!("{status}: {output}"));
    let output = world.ana().run_cli(&["compliance", "residency"]).await?;
    let holds = output.code == 0 && output.stdout.contains("cold/eu");
    check("the residency report lists the scope", holds, output.stdout.replace('\n', " · "));

    let folder = world.lab.folder.clone();
    // Search on another thread, because this thread runs the simulated links between the regions.
    let searched = tokio::task::spawn_blocking(move || marked_files(&folder, marked.as_ref()));
    let (home, away): (Vec<_>, Vec<_>) =
        searched.await??.into_iter().partition(|name| name.contains(HOME_REGION));
    let text = format!("in {} files of the home region; elsewhere in {away:?}", home.len());
    let holds = !home.is_empty() && away.is_empty();
    check("no file outside the home region contains the marker", holds, text);
    Ok(())
}

/// Returns the files under `folder` that contain the marker, except for the imported file `excluded`.
fn marked_files(folder: &Path, excluded: &Path) -> io::Result<Vec<String>> {
    let mut marked = Vec::new();
    for file in list_files_recursively(folder)? {
        let bytes = fs::read(&file).unwrap_or_default(); // Files may be deleted during the search.
        if file != excluded && contains_marker(&bytes)? {
            marked.push(file.strip_prefix(folder).unwrap_or(&file).display().to_string());
        }
    }
    Ok(marked)
}

fn contains_marker(mut bytes: &[u8]) -> io::Result<bool> {
    let (first, rest) = (MARKER.as_bytes()[0], &MARKER.as_bytes()[1..]);
    while bytes.skip_until(first)? > 0 {
        if bytes.starts_with(rest) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn list_files_recursively(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut files, mut folders) = (Vec::new(), vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for found in fs::read_dir(folder)? {
            let path = found?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.is_file() {
                files.push(path);
            }
        }
    }
    Ok(files)
}

/// Adds the scope `cold/eu`, whose only member is the home region.
fn add_scope(lab: &Lab) -> Result {
    let scope = format!(
        "  cold/eu:\n    primary: {HOME_REGION}\n    members: [{HOME_REGION}]\n    residency: {HOME_REGION}\n    mode: approve\n    \
         people: 2\n  warm/eu:"
    );
    let kept = format!("  cold/eu: {{ symbols: [ETH/USD], residency: {HOME_REGION} }}\n  warm/eu:");
    replace_in_config(lab, "cluster", "  warm/eu:", &scope)?;
    replace_in_config(lab, &format!("worker-{HOME_REGION}"), "  warm/eu:", &kept)
}
