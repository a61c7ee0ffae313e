//! Checks that cold data with a residency in Europe never leaves that region. Marked rows must appear in no file or log
//! of the other regions, and requests to move the scope must be rejected.

use crate::Arguments;
use crate::judge;
use crate::verdict::Verdicts;
use crate::world::{Trouble, Wish, World};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::ColdTable;
use cryptorun_lab::demo::layout::{Lab, REGIONS};
use std::fs;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};
use std::rc::Rc;

const NAME: &str = "residency";
/// The region that the data must stay in.
const HOME: &str = REGIONS[2];
const AWAY: &str = REGIONS[0];
/// The marker to search for: a currency that no venue lists.
const MARK: &str = "EUMARK";
const ROWS: u64 = 500;
const WRITTEN_WITHIN: Millis = Millis::secs(60);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let wish = Wish { tables: true, equip: Some(Rc::new(add_scope)), ..Wish::default() };
    judge::case(&wish, NAME, arguments, verdicts, case).await
}

async fn case(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let marked = world.recorded_trades(ROWS)?;
    world
        .until("the import into cold/eu", WRITTEN_WITHIN, async |world| {
            let (file, source) = (marked.display().to_string(), format!("kraken:{MARK}/EUR"));
            let words = ["cold", "import", "--group", "eu", "--source", &source, &file];
            let said = world.ana().types(&words).await.map_err(|error| error.to_string())?;
            if said.code == 0 { Ok(Some(())) } else { Err(format!("{}{}", said.out, said.err)) }
        })
        .await?;
    let said = world.ana().types(&["cold", "ls", "-o", "json"]).await?;
    let tables: Vec<ColdTable> = serde_json::from_str(&said.out)
        .map_err(|error| Trouble::new(format!("{error}: {}{}", said.out, said.err)))?;
    let eu: Vec<_> = tables.iter().filter(|table| &*table.scope.group == "eu").collect();
    let holds =
        eu.iter().all(|it| it.region.as_str() == HOME) && eu.iter().any(|it| it.rows >= ROWS);
    let text = eu.iter().map(|it| format!("{} {}: {} rows", it.region, it.table, it.rows));
    verdicts.check("only the home region has the rows", holds, text.collect::<Vec<_>>().join(", "));

    for words in [&["--execute", "--reason", "to see"][..], &[]] {
        let ask = ["replication", "switchover", "--tier", "cold", "--group", "eu", "--to", AWAY];
        let said = world.ana().types(&[&ask[..], words].concat()).await?;
        let text = format!("exit {}: {}{}", said.code, said.out, said.err).replace('\n', " · ");
        let holds = said.code != 0 && text.contains(HOME);
        verdicts.check("the CLI refuses to move the scope", holds, text);
    }
    // The CLI rejects the move without sending it. A request sent directly to the API must be rejected too.
    let body = format!(
        r#"{{"tier":"cold","group":"eu","to":"{AWAY}","reason":"to see","dry_run":false}}"#
    );
    let (status, said) = world
        .until("the leader's response", WRITTEN_WITHIN, async |world| {
            for node in 0..REGIONS.len() {
                let (body, path) = (body.clone().into_bytes(), "/v1/promotions");
                let (status, said) = world.ana().post(node, path, "residency-1", body).await?;
                if !matches!(status, 307 | 503) {
                    return Ok(Some((status, String::from_utf8_lossy(&said).into_owned())));
                }
            }
            Err("there is no leader".to_owned())
        })
        .await?;
    let holds = (400..500).contains(&status) && said.contains("its data stays in");
    verdicts.check("the API refuses to move the scope", holds, format!("{status}: {said}"));
    let said = world.ana().types(&["compliance", "residency"]).await?;
    let holds = said.code == 0 && said.out.contains("cold/eu");
    verdicts.check("the residency report lists the scope", holds, said.out.replace('\n', " · "));

    let folder = world.lab.folder.clone();
    // Search on another thread, because this thread runs the simulated links between the regions.
    let searched = tokio::task::spawn_blocking(move || marked_files(&folder, &marked)).await;
    let (home, away): (Vec<_>, Vec<_>) = searched
        .map_err(|error| Trouble::new(error.to_string()))??
        .into_iter()
        .partition(|name| name.contains(HOME));
    let text = format!("in {} files of the home region; elsewhere in {away:?}", home.len());
    verdicts.check(
        "no file outside the home region contains the marker",
        !home.is_empty() && away.is_empty(),
        text,
    );
    Ok(())
}

/// Returns the files under `folder` that contain the marker, except for the imported file `excluded`.
fn marked_files(folder: &Path, but: &Path) -> io::Result<Vec<String>> {
    let mut marked = Vec::new();
    for file in files(folder)? {
        let bytes = fs::read(&file).unwrap_or_default(); // Files may be deleted during the search.
        if file != but && has_mark(&bytes)? {
            marked.push(file.strip_prefix(folder).unwrap_or(&file).display().to_string());
        }
    }
    Ok(marked)
}

fn has_mark(mut bytes: &[u8]) -> io::Result<bool> {
    let (first, rest) = (MARK.as_bytes()[0], &MARK.as_bytes()[1..]);
    while bytes.skip_until(first)? > 0 {
        if bytes.starts_with(rest) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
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
fn add_scope(lab: &mut Lab) -> Result<(), Trouble> {
    let scope = format!(
        "  cold/eu:\n    primary: {HOME}\n    members: [{HOME}]\n    residency: {HOME}\n    mode: approve\n    \
         people: 2\n  warm/eu:"
    );
    let kept = format!("  cold/eu: {{ symbols: [ETH/USD], residency: {HOME} }}\n  warm/eu:");
    for (name, with) in [("cluster".to_owned(), scope), (format!("worker-{HOME}"), kept)] {
        let path = lab.folder.join(format!("{name}.yaml"));
        let text = fs::read_to_string(&path)?;
        if !text.contains("  warm/eu:") {
            return Err(Trouble::new(format!("{name}.yaml has no warm/eu")));
        }
        fs::write(path, text.replacen("  warm/eu:", &with, 1))?;
    }
    Ok(())
}
