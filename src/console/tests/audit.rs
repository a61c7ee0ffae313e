use super::world::{TestConsole, between, wait};

#[tokio::test(start_paused = true)]
async fn pages_list_every_match_once_newest_first() {
    let world = TestConsole::start(|it| {
        (1..=2_500).for_each(|n| it.audit("pause", if n % 20 == 1 { "Disk full" } else { "" }))
    })
    .await;
    let (mut found, mut next) = (Vec::new(), Some("audit?search=disk+PAUSE".to_owned()));
    while let Some(address) = next {
        let page = world.page(&address).await;
        let numbers = between(&page, "data-label=\"Entry\"><div>", "<");
        found.extend(numbers.iter().map(|it| it.parse::<u64>().unwrap()));
        let links = between(&page, "id=\"older\" href=\"./", "\"");
        next = links.first().map(|it| it.replace("&amp;", "&"));
    }
    assert_eq!(found, (1..=2_500).rev().filter(|n| n % 20 == 1).collect::<Vec<_>>());
    assert!(world.page("audit?since=yesterday").await.contains("is not a time like"));
}

#[tokio::test(start_paused = true)]
async fn console_detects_edited_entry_that_the_node_misses() {
    let world = TestConsole::start(|it| (0..3).for_each(|_| it.audit("pause", ""))).await;
    assert!(world.page("audit").await.contains("Verified</span> 3 entries"));
    world.script(|it| {
        (0..2).for_each(|_| it.audit("pause", ""));
        it.audit[3].detail.push('x');
    });
    wait(60).await;
    let page = world.page("audit").await;
    assert!(page.contains("BROKEN at entry 4") && !page.contains("Verified"), "{page}");
}
