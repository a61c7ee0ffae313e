//! Checks that cold data with a residency in Europe never leaves that region. Marked rows must appear in no file or log
//! of the other regions, and requests to move the scope must be rejected.

use crate::Arguments;
use crate::judge;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::ColdTable;
use cryptorun_lab::demo::layout::{Lab, REGIONS};
use std::fs;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};
use std::rc::Rc;

const NAME: &str = "residency";
/// The region that the data must stay in.
const HOME_REGION: &str = REGIONS[2];
const OTHER_REGION: &str = REGIONS[0];
/// The marker to search for: a currency that no venue lists.
const MARKER: &str = "EUMARK";
const ROWS: u64 = 500;
const WAIT_TIMEOUT: Millis = Millis::secs(60);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let config =
        LabConfig { tables: true, setup: Some(Rc::new(add_scope)), ..LabConfig::default() };
    judge::run_case(&config, NAME, arguments, verdicts, case_body).await
}

async fn case_body(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let marked = world.write_trades_csv(ROWS)?;
    world
        .wait_for("the import into cold/eu", WAIT_TIMEOUT, async |world| {
            let (file, source) = (marked.display().to_string(), format!("kraken:{MARKER}/EUR"));
            let args = ["cold", "import", "--group", "eu", "--source", &source, &file];
            let output = world.ana().run_cli(&args).await.map_err(|error| error.to_string())?;
            if output.code == 0 {
                Ok(Some(()))
            } else {
                Err(format!("{}{}", output.stdout, output.stderr))
            }
        })
        .await?;
    let output = world.ana().run_cli(&["cold", "ls", "-o", "json"]).await?;
    let tables: Vec<ColdTable> = serde_json::from_str(&output.stdout).map_err(|error| {
        ScenarioError::new(format!("{error}: {}{}", output.stdout, output.stderr))
    })?;
    let eu: Vec<_> = tables.iter().filter(|table| &*table.scope.group == "eu").collect();
    let holds = eu.iter().all(|it| it.region.as_str() == HOME_REGION)
        && eu.iter().any(|it| it.rows >= ROWS);
    let text = eu.iter().map(|it| format!("{} {}: {} rows", it.region, it.table, it.rows));
    verdicts.check("only the home region has the rows", holds, text.collect::<Vec<_>>().join(", "));

    for args in [&["--execute", "--reason", "to see"][..], &[]] {
        let command =
            ["replication", "switchover", "--tier", "cold", "--group", "eu", "--to", OTHER_REGION];
        let output = world.ana().run_cli(&[&command[..], args].concat()).await?;
        let text = format!("exit {}: {}{}", output.code, output.stdout, output.stderr)
            .replace('\n', " · ");
        let holds = output.code != 0 && text.contains(HOME_REGION);
        verdicts.check("the CLI refuses to move the scope", holds, text);
    }
    // The CLI rejects the move without sending it. A request sent directly to the API must be rejected too.
    let body = format!(
        r#"{{"tier":"cold","group":"eu","to":"{OTHER_REGION}","reason":"to see","dry_run":false}}"#
    );
    let (status, output) = world
        .wait_for("the leader's response", WAIT_TIMEOUT, async |world| {
            for node in 0..REGIONS.len() {
                let (body, path) = (body.clone().into_bytes(), "/v1/promotions");
                let (status, output) = world.ana().post(node, path, "residency-1", body).await?;
                if !matches!(status, 307 | 503) {
                    return Ok(Some((status, String::from_utf8_lossy(&output).into_owned())));
                }
            }
            Err("there is no leader".to_owned())
        })
        .await?;
    let holds = (400..500).contains(&status) && output.contains("its data stays in");
    verdicts.check("the API refuses to move the scope", holds, format!("{status}: {output}"));
    let output = world.ana().run_cli(&["compliance", "residency"]).await?;
    let holds = output.code == 0 && output.stdout.contains("cold/eu");
    verdicts.check(
        "the residency report lists the scope",
        holds,
        output.stdout.replace('\n', " · "),
    );

    let folder = world.lab.folder.clone();
    // Search on another thread, because this thread runs the simulated links between the regions.
    let searched = tokio::task::spawn_blocking(move || marked_files(&folder, &marked)).await;
    let (home, away): (Vec<_>, Vec<_>) = searched
        .map_err(|error| ScenarioError::new(error.to_string()))??
        .into_iter()
        .partition(|name| name.contains(HOME_REGION));
    let text = format!("in {} files of the home region; elsewhere in {away:?}", home.len());
    verdicts.check(
        "no file outside the home region contains the marker",
        !home.is_empty() && away.is_empty(),
        text,
    );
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
fn add_scope(lab: &mut Lab) -> Result<(), ScenarioError> {
    let scope = format!(
        "  cold/eu:\n    primary: {HOME_REGION}\n    members: [{HOME_REGION}]\n    residency: {HOME_REGION}\n    mode: approve\n    \
         people: 2\n  warm/eu:"
    );
    let kept = format!("  cold/eu: {{ symbols: [ETH/USD], residency: {HOME_REGION} }}\n  warm/eu:");
    for (name, with) in [("cluster".to_owned(), scope), (format!("worker-{HOME_REGION}"), kept)] {
        let path = lab.folder.join(format!("{name}.yaml"));
        let text = fs::read_to_string(&path)?;
        if !text.contains("  warm/eu:") {
            return Err(ScenarioError::new(format!("{name}.yaml has no warm/eu")));
        }
        fs::write(path, text.replacen("  warm/eu:", &with, 1))?;
    }
    Ok(())
}
