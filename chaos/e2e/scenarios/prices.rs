//! Checks quotes while venues fail one after another. A reader must get the best verified price, or a price that is
//! marked as stale with a reason.

use crate::Arguments;
use crate::judge;
use crate::venue::Venue;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World, now, since};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::HotQuote;
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::protocol::VenueFault;
use cryptorun_platform::clock::{Clock, SystemClock};

const NAME: &str = "prices";
const READER_REGION: &str = REGIONS[1];
const QUOTES_PATH: &str = "/v1/hot/quotes?symbol=BTC/USD";
/// How long to wait for a quote. Exceeds the minute after which an unchanged price is always stale.
const QUOTE_TIMEOUT: Millis = Millis::secs(100);
const STALE_AGE: Millis = Millis::secs(62);
/// Long enough for every region to detect that a venue is silent.
const STALL_DURATION: Millis = Millis::secs(45);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let config = LabConfig { feeds: true, all_venues: true, ..LabConfig::default() };
    judge::run_case(&config, NAME, arguments, verdicts, case_body).await
}

async fn case_body(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let venue = Venue::of(world)?;
    let local_client = |of: &str| Some(format!("{READER_REGION}/{of}"));
    let is_from_own_feed = |first: &HotQuote| !first.stale && quote_source(first) == "feed";
    let first =
        expect_quote(world, "the region's own feed", QUOTES_PATH, verdicts, is_from_own_feed).await;

    let bad_checksums =
        VenueFault::CorruptChecksum { frames: u32::MAX, client: local_client("kraken") };
    venue.inject_fault(&bad_checksums).await?;
    let (of_kraken, old) = (format!("{QUOTES_PATH}&venue=kraken"), |first: &HotQuote| first.stale);
    expect_quote(world, "a stale mark on a price with a bad checksum", &of_kraken, verdicts, old)
        .await;

    let silent = first.map(|first| first.venue).unwrap_or_default();
    venue
        .inject_fault(&VenueFault::Stall { ms: STALL_DURATION.0, client: local_client(&silent) })
        .await?;
    let another = |first: &HotQuote| is_from_own_feed(first) && first.venue != silent;
    expect_quote(
        world,
        "the next venue's price when one venue is silent",
        QUOTES_PATH,
        verdicts,
        another,
    )
    .await;

    let stalled_client = Some(READER_REGION.to_owned());
    venue.inject_fault(&VenueFault::Stall { ms: STALL_DURATION.0, client: stalled_client }).await?;
    let others = |first: &HotQuote| !first.stale && REGIONS.contains(&quote_source(first));
    expect_quote(
        world,
        "another region's price when all local feeds are silent",
        QUOTES_PATH,
        verdicts,
        others,
    )
    .await;

    venue.inject_fault(&VenueFault::Stall { ms: STALE_AGE.0, client: None }).await?;
    expect_quote(
        world,
        "the last price, marked stale, when all feeds are silent",
        QUOTES_PATH,
        verdicts,
        old,
    )
    .await;
    expect_quote(world, "the region's own feed again", QUOTES_PATH, verdicts, is_from_own_feed)
        .await;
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
    verdicts: &mut Verdicts,
    wanted: impl Fn(&HotQuote) -> bool,
) -> Option<HotQuote> {
    let begun = now();
    let found = world.wait_for(description, QUOTE_TIMEOUT, async |world| {
        let worker = world.site(READER_REGION).map_err(|error| error.to_string())?;
        let worker = worker.worker_api.to_string();
        let quotes: Vec<HotQuote> = world.ana().get_from_worker(&worker, path).await?;
        let first = quotes.into_iter().next().ok_or("no price at all")?;
        let at = first.best.as_ref().and_then(|best| best.at);
        let age = at.map(|at| SystemClock.wall().since(at));
        if first.stale != first.why.is_some()
            || (!first.stale && age.is_none_or(|age| age > STALE_AGE))
        {
            return Ok(Some(Err(first)));
        }
        if wanted(&first) { Ok(Some(Ok(first))) } else { Err(format!("{first:?}")) }
    });
    let found = found.await;
    let (holds, text) = match &found {
        Ok(Ok(first)) => {
            let reason =
                first.why.as_deref().map(|reason| format!(": {reason}")).unwrap_or_default();
            let text = format!(
                "{} via {} after {}{reason}",
                first.venue,
                quote_source(first),
                since(begun)
            );
            (true, text)
        }
        Ok(Err(first)) => (false, format!("a quote that misreports its staleness: {first:?}")),
        Err(error) => (false, error.to_string()),
    };
    verdicts.check(&format!("readers get {description}"), holds, text);
    found.ok()?.ok()
}
