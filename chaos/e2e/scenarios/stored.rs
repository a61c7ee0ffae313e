//! Compares the trades that each region has stored with the venues' own lists.

use crate::venue::parse_units;
use crate::verdict::check_empty;
use crate::world::World;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{HotStream, HotTrade};
use cryptorun_lab::demo::{Site, tiers};
use cryptorun_lab::probe::{OrFail, Result, now, since};
use cryptorun_lab::protocol::Exchange;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// How long the repair of a gap may take.
const REPAIRED_WITHIN: Millis = Millis::mins(2);
/// How long trades may take to appear in every region's table. It allows for two table commits and their replication.
const COMMITTED_WITHIN: Millis = Millis::mins(8);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The divisor that converts the tables' unit of 10^-18 to the 10^-8 of [`parse_units`].
const TABLE_UNIT_DIVISOR: u128 = 10_000_000_000;

/// A trade's id, price and quantity.
type Row = (u64, u128, u128);
/// Trades by venue and symbol, sorted by id.
type Trades = BTreeMap<(String, String), Vec<Row>>;
/// A symbol, and the period of its trades to check.
type SymbolSpan<'a> = (&'a str, Range<WallTime>);

/// Checks that every trade that the venues list for the period `span` is in each region's event log exactly once.
pub async fn check_event_logs(world: &World, span: &Range<WallTime>) -> Result {
    check_event_logs_of(world, &all_symbols(world, span)).await
}

/// Runs [`check_event_logs`] for some symbols, each with its own period.
pub async fn check_event_logs_of(world: &World, spans: &[SymbolSpan<'_>]) -> Result {
    let listed = venue_trades(world, spans).await?;
    let read = async |site: &Site| read_event_log(world, site, &listed).await;
    check_store("event log", world, &listed, REPAIRED_WITHIN, read).await;
    Ok(())
}

/// Checks that every trade that the venues list for the period `span` is in each region's `trades` table exactly once.
/// Reads the table's files directly.
pub async fn check_tables(world: &World, span: &Range<WallTime>) -> Result {
    let listed = venue_trades(world, &all_symbols(world, span)).await?;
    let read = async |site: &Site| read_table(world, site).await;
    let within = if world.options.shipped_timers { COMMITTED_WITHIN } else { REPAIRED_WITHIN };
    check_store("trades table", world, &listed, within, read).await;
    Ok(())
}

async fn check_store(
    store: &str,
    world: &World,
    listed: &Trades,
    within: Millis,
    read: impl AsyncFn(&Site) -> Result<Trades>,
) {
    let (begun, count) = (now(), listed.values().map(Vec::len).sum::<usize>());
    for site in &world.lab.sites {
        let problems = loop {
            let problems = match read(site).await {
                Ok(_) if count == 0 => vec!["the venues list no trade".to_owned()],
                Ok(stored) => differences(listed, &stored),
                Err(error) => vec![error.to_string()],
            };
            if problems.is_empty() || since(begun) > within {
                break problems;
            }
            sleep(RETRY_AFTER).await;
        };
        let name = format!("every trade is exactly once in the {store} of {}", site.name);
        check_empty(&name, problems, format!("{count} trades of {} sources", listed.len()));
    }
}

fn differences(listed: &Trades, stored: &Trades) -> Vec<String> {
    let differs = |(source, wanted): (&(String, String), &Vec<Row>)| {
        let ids = wanted.first()?.0..=wanted.last()?.0;
        let found = stored.get(source).into_iter().flatten().filter(|row| ids.contains(&row.0));
        let found: Vec<Row> = found.copied().collect();
        let same = wanted.iter().zip(&found).take_while(|(a, b)| a == b).count();
        let (venue, symbol) = source;
        (found != *wanted).then(|| {
            let (want, has) = (wanted.get(same), found.get(same));
            let (stored, listed) = (found.len(), wanted.len());
            format!("{venue} {symbol} has {stored} of {listed}, and {has:?} instead of {want:?}")
        })
    };
    listed.iter().filter_map(differs).collect()
}

fn all_symbols(world: &World, span: &Range<WallTime>) -> Vec<SymbolSpan<'static>> {
    world.options.symbols().into_iter().map(|symbol| (symbol, span.clone())).collect()
}

/// Returns the venues' own trades in `spans`, without the rows that a fault has made unreadable.
async fn venue_trades(world: &World, spans: &[SymbolSpan<'_>]) -> Result<Trades> {
    sleep(Duration::from_secs(1)).await; // Venues publish with a delay.
    let mut all = Trades::new();

    let venues =
        if world.options.all_venues { &Exchange::OF_DEMO[..] } else { &[Exchange::Kraken] };
    for venue in venues.iter().map(|venue| venue.name()) {
        for &(symbol, ref span) in spans {
            for trade in world.venue.listed_trades((venue, symbol), span).await? {
                let row = parse_row(trade.id, &trade.price, &trade.quantity)?;
                let rows = all.entry((venue.to_owned(), symbol.to_owned())).or_default();
                rows.extend((!trade.unreadable).then_some(row));
            }
        }
    }
    Ok(all)
}

fn parse_row(id: u64, price: &str, quantity: &str) -> Result<Row> {
    Ok((id, parse_units(price)?, parse_units(quantity)?))
}

/// Returns the trades with the given ids from a region's event log.
pub async fn fetch_trades(
    world: &World,
    site: &Site,
    (venue, symbol): (&str, &str),
    ids: RangeInclusive<u64>,
) -> Result<Vec<HotTrade>> {
    let (mut all, mut after) = (Vec::new(), ids.start() - 1);
    while after < *ids.end() {
        let path = format!("/v1/hot/trades?venue={venue}&symbol={symbol}&after={after}&limit=5000");
        let page: HotStream = world.get(site, &path).await?;
        after = page.rows.last().map_or(u64::MAX, |trade| trade.id);
        all.extend(page.rows.into_iter().filter(|trade| trade.id <= *ids.end()));
    }
    Ok(all)
}

async fn read_event_log(world: &World, site: &Site, listed: &Trades) -> Result<Trades> {
    let mut all = Trades::new();
    for (source @ (venue, symbol), wanted) in listed {
        let (Some(first), Some(last)) = (wanted.first(), wanted.last()) else { continue };
        let trades = fetch_trades(world, site, (venue, symbol), first.0..=last.0).await?;
        let rows = trades.iter().map(|trade| parse_row(trade.id, &trade.price, &trade.quantity));
        all.insert(source.clone(), rows.collect::<Result<_>>()?);
    }
    Ok(all)
}

async fn read_table(world: &World, site: &Site) -> Result<Trades> {
    let mut tables = tiers::trades_tables(&world.lab, world.ana()).await?.into_iter();
    let table = tables.find(|table| table.region.as_str() == site.name).or_fail("no table yet")?;
    let mut all = Trades::new();
    for trade in tiers::read_trades(Path::new(&table.folder))? {
        let [price, quantity] =
            [trade.price, trade.quantity].map(|it| it.unsigned_abs() / TABLE_UNIT_DIVISOR);
        let source = (trade.venue.into_owned(), trade.symbol.to_string());
        all.entry(source).or_default().push((trade.id.0, price, quantity));
    }
    all.values_mut().for_each(|rows| rows.sort_unstable());
    Ok(all)
}
