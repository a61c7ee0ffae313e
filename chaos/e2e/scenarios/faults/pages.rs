//! Checks the pages that the cluster itself sends to the lab's pager.

use super::HANG_TIMEOUT;
use crate::verdict::{check, check_ok};
use crate::world::World;
use cryptorun_core::wire::NoticeSent;
use cryptorun_lab::probe::{Result, ensure, wait_for};
use std::{fs, io};

/// Whether a fault has one of the effects that page, which `docs/detection.md` lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Paging {
    Forbidden,
    /// The effect lasts about as long as the cluster waits before it pages.
    Allowed,
    Required,
}

/// Returns all notices that the pager has received.
pub fn read_notices(world: &World) -> Result<Vec<NoticeSent>> {
    let log = match fs::read_to_string(world.lab.pager_log()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        log => log?,
    };
    Ok(log.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
}

/// Checks the incidents that paged after the first `known` notices, and waits until they are resolved.
pub async fn check_pages(world: &World, known: usize, expected: Paging) -> Result {
    let mut pages = read_notices(world)?.split_off(known);
    pages.retain(|it| it.urgent && ["incident", "isolated"].contains(&it.event.as_str()));
    let texts = format!("{:?}", pages.iter().map(|it| &it.text).collect::<Vec<_>>());
    match expected {
        Paging::Forbidden => check("no incident pages", pages.is_empty(), &texts),
        Paging::Required => check("an incident pages", !pages.is_empty(), &texts),
        Paging::Allowed => {}
    }
    if !pages.is_empty() {
        let resolved = wait_for("the resolution", HANG_TIMEOUT, async || {
            let notices = read_notices(world)?;
            pages.iter().try_for_each(|page| {
                let last = notices.iter().rfind(|it| it.pager_key == page.pager_key);
                ensure(last.is_some_and(|it| it.resolves), &page.text)
            })
        });
        check_ok("every page is resolved", resolved.await.map(|()| texts));
    }
    Ok(())
}
