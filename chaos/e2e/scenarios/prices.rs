//! Checks quotes while venues fail one after another. A reader must get the best verified price, or a price that is
//! marked as stale with a reason.

use crate::Arguments;
use crate::judge::run_case;
use crate::verdict::{check, ok_or_fail};
use crate::world::{LabConfig, World};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::HotQuote;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{OrFail, Result, ensure, fail, now, since, wait_for};
use cryptorun_lab::protocol::VenueFault;
use cryptorun_platform::clock::{Clock, SystemClock};

const NAME: &str = "prices";
const READER_REGION: &str = REGIONS[1];
const QUOTES_PATH: &str = "/v1/hot/quotes?symbol=BTC/USD";
/// How long to wait for the expected quote. It exceeds one minute, after which an unchanged price is always marked
/// stale.
const QUOTE_TIMEOUT: Millis = Millis::secs(100);
const STALE_AGE: Millis = Millis::secs(62);
/// How long a feed is stalled, which is long enough for every region to detect that the venue is silent.
const STALL_DURATION: Millis = Millis::secs(45);

pub async fn run(arguments: &Arguments) -> Result {
    let config = LabConfig { feed_failover: true, all_venues: true, ..LabConfig::default() };
    run_case(&config, NAME, arguments, run_in_lab).await
}

async fn run_in_lab(world: &World) -> Result {
    let (venue, local_client) = (&world.venue, |of: &str| format!("{READER_REGION}/{of}"));
    let is_from_own_feed = |quote: &HotQuote| !quote.stale && quote_source(quote) == "feed";
    let is_stale = |quote: &HotQuote| quote.stale;
    let first = expect_quote(world, "the region's own feed", QUOTES_PATH, is_from_own_feed).await;

    let client = Some(local_client("kraken"));
    venue.inject_fault(&VenueFault::CorruptChecksum { frames: u32::MAX, client }).await?;
    let of_kraken = format!("{QUOTES_PATH}&venue=kraken");
    expect_quote(world, "a stale mark on a price with a bad checksum", &of_kraken, is_stale).await;

    let silent = first.map(|first| first.venue).unwrap_or_default();
    venue.stall(Some(&local_client(&silent)), STALL_DURATION).await?;
    let is_next = |quote: &HotQuote| is_from_own_feed(quote) && quote.venue != silent;
    let expected = "the next venue's price when one venue is silent";
    expect_quote(world, expected, QUOTES_PATH, is_next).await;

    venue.stall(Some(READER_REGION), STALL_DURATION).await?;
    let is_relayed = |quote: &HotQuote| !quote.stale && REGIONS.contains(&quote_source(quote));
    let expected = "another region's price when all local feeds are silent";
    expect_quote(world, expected, QUOTES_PATH, is_relayed).await;

    venue.stall(None, STALE_AGE).await?;
    let expected = "the last price, marked stale, when all feeds are silent";
    expect_quote(world, expected, QUOTES_PATH, is_stale).await;
    expect_quote(world, "the region's own feed again", QUOTES_PATH, is_from_own_feed).await;
    Ok(())
}

fn quote_source(quote: &HotQuote) -> &str {
    quote.best.as_ref().map_or("", |best| &best.via)
}

/// Waits until the first quote satisfies `wanted`. Fails if a quote is outdated but unmarked, or stale without a
/// reason.
async fn expect_quote(
    world: &World,
    description: &str,
    path: &str,
    wanted: impl Fn(&HotQuote) -> bool,
) -> Option<HotQuote> {
    let begun = now();
    let found = wait_for(description, QUOTE_TIMEOUT, async || {
        let quotes: Vec<HotQuote> = world.get(world.site(READER_REGION)?, path).await?;
        let first = quotes.into_iter().next().or_fail("no price at all")?;
        let at = first.best.as_ref().and_then(|best| best.at);
        let age = at.map(|at| SystemClock.wall().since(at));
        if first.stale != first.why.is_some()
            || (!first.stale && age.is_none_or(|age| age > STALE_AGE))
        {
            return Ok(fail(format!("a quote that misreports its staleness: {first:?}")));
        }
        ensure(wanted(&first), format!("{first:?}")).map(|()| Ok(first))
    });
    let name = format!("readers get {description}");
    let first = ok_or_fail(&name, found.await.flatten())?;
    let reason = first.why.as_deref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let (venue, source) = (&first.venue, quote_source(&first));
    check(&name, true, format!("{venue} via {source} after {}{reason}", since(begun)));
    Some(first)
}
