//! Checks quotes while venues fail one after another. A reader must get the best verified price, or a price that is
//! marked as stale with a reason.

use crate::Arguments;
use crate::judge;
use crate::venue::Venue;
use crate::verdict::Verdicts;
use crate::world::{Trouble, Wish, World, now, since};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::HotQuote;
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::protocol::VenueFault;
use cryptorun_platform::clock::{Clock, SystemClock};

const NAME: &str = "prices";
const HERE: &str = REGIONS[1];
const PATH: &str = "/v1/hot/quotes?symbol=BTC/USD";
/// How long to wait for a quote. Exceeds the minute after which an unchanged price is always stale.
const WITHIN: Millis = Millis::secs(100);
const OLD: Millis = Millis::secs(62);
/// Long enough for every region to detect that a venue is silent.
const SILENT: Millis = Millis::secs(45);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let wish = Wish { feeds: true, venues: true, ..Wish::default() };
    judge::case(&wish, NAME, arguments, verdicts, case).await
}

async fn case(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let venue = Venue::of(world)?;
    let here = |of: &str| Some(format!("{HERE}/{of}"));
    let heard = |first: &HotQuote| !first.stale && via(first) == "feed";
    let first = shown(world, "the region's own feed", PATH, verdicts, heard).await;

    let lies = VenueFault::CorruptChecksum { frames: u32::MAX, client: here("kraken") };
    venue.fault(&lies).await?;
    let (of_kraken, old) = (format!("{PATH}&venue=kraken"), |first: &HotQuote| first.stale);
    shown(world, "a stale mark on a price with a bad checksum", &of_kraken, verdicts, old).await;

    let silent = first.map(|first| first.venue).unwrap_or_default();
    venue.fault(&VenueFault::Stall { ms: SILENT.0, client: here(&silent) }).await?;
    let another = |first: &HotQuote| heard(first) && first.venue != silent;
    shown(world, "the next venue's price when one venue is silent", PATH, verdicts, another).await;

    let deaf = Some(HERE.to_owned());
    venue.fault(&VenueFault::Stall { ms: SILENT.0, client: deaf }).await?;
    let others = |first: &HotQuote| !first.stale && REGIONS.contains(&via(first));
    shown(world, "another region's price when all local feeds are silent", PATH, verdicts, others)
        .await;

    venue.fault(&VenueFault::Stall { ms: OLD.0, client: None }).await?;
    shown(world, "the last price, marked stale, when all feeds are silent", PATH, verdicts, old)
        .await;
    shown(world, "the region's own feed again", PATH, verdicts, heard).await;
    Ok(())
}

fn via(quote: &HotQuote) -> &str {
    quote.best.as_ref().map_or("", |best| &best.via)
}

/// Waits until the first quote satisfies `wanted`. Fails if a quote is outdated but unmarked, or stale without a
/// reason.
async fn shown(
    world: &World,
    what: &str,
    path: &str,
    verdicts: &mut Verdicts,
    wanted: impl Fn(&HotQuote) -> bool,
) -> Option<HotQuote> {
    let begun = now();
    let found = world.until(what, WITHIN, async |world| {
        let worker = world.site(HERE).map_err(|trouble| trouble.to_string())?;
        let worker = worker.worker_api.to_string();
        let quotes: Vec<HotQuote> = world.ana().of_worker(&worker, path).await?;
        let first = quotes.into_iter().next().ok_or("no price at all")?;
        let at = first.best.as_ref().and_then(|best| best.at);
        let age = at.map(|at| SystemClock.wall().since(at));
        if first.stale != first.why.is_some() || (!first.stale && age.is_none_or(|age| age > OLD)) {
            return Ok(Some(Err(first)));
        }
        if wanted(&first) { Ok(Some(Ok(first))) } else { Err(format!("{first:?}")) }
    });
    let found = found.await;
    let (holds, text) = match &found {
        Ok(Ok(first)) => {
            let why = first.why.as_deref().map(|why| format!(": {why}")).unwrap_or_default();
            let text = format!("{} via {} after {}{why}", first.venue, via(first), since(begun));
            (true, text)
        }
        Ok(Err(first)) => (false, format!("a quote that misreports its staleness: {first:?}")),
        Err(trouble) => (false, trouble.to_string()),
    };
    verdicts.check(&format!("readers get {what}"), holds, text);
    found.ok()?.ok()
}
