//! Compares what each region has stored with the venues' own lists.

use crate::venue::{Venue, parse_units};
use crate::verdict::Verdicts;
use crate::world::{ScenarioError, World, now, since};
use cryptorun_archive::trades;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::HotStream;
use cryptorun_lab::demo::{Site, tiers};
use cryptorun_lab::protocol::Exchange;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

/// How long the repair of a gap may take.
const REPAIRED_WITHIN: Millis = Millis::mins(2);
/// Covers two commits of the cold tier and their replication.
const COMMITTED_WITHIN: Millis = Millis::mins(8);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The divisor that converts the tables' unit of 10^-18 to the 10^-8 of [`parse_units`].
const TABLE_UNIT: u128 = 10_000_000_000;

/// A trade's id, price and quantity.
type Row = (u64, u128, u128);
/// Trades by venue and symbol, sorted by id.
type Trades = BTreeMap<(String, String), Vec<Row>>;

/// Checks that every listed trade of the span is in each region's event log exactly once.
pub async fn check_event_logs(
    world: &World,
    span: &Range<WallTime>,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let listed = venue_trades(world, span).await?;
    let read = async |site: &Site| read_event_log(world, site, &listed).await;
    check_store("event log", world, &listed, REPAIRED_WITHIN, read, verdicts).await;
    Ok(())
}

/// Checks that every listed trade of the span is in each region's `trades` table exactly once, by reading its files.
pub async fn check_tables(
    world: &World,
    span: &Range<WallTime>,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let listed = venue_trades(world, span).await?;
    let read = async |site: &Site| read_table(world, site).await;
    let within = if world.options.shipped_timers { COMMITTED_WITHIN } else { REPAIRED_WITHIN };
    check_store("trades table", world, &listed, within, read, verdicts).await;
    Ok(())
}

async fn check_store(
    store: &str,
    world: &World,
    listed: &Trades,
    within: Millis,
    read: impl AsyncFn(&Site) -> Result<Trades, ScenarioError>,
    verdicts: &mut Verdicts,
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
            tokio::time::sleep(RETRY_AFTER).await;
        };
        let name = format!("every trade is exactly once in the {store} of {}", site.name);
        verdicts.check_empty(
            &name,
            problems,
            format!("{count} trades of {} sources", listed.len()),
        );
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
            format!(
                "{venue} {symbol} has {} of {}, and {has:?} instead of {want:?}",
                found.len(),
                wanted.len()
            )
        })
    };
    listed.iter().filter_map(differs).collect()
}

/// Returns the venues' own trades in `span`, without the rows that a fault has made unreadable.
async fn venue_trades(world: &World, span: &Range<WallTime>) -> Result<Trades, ScenarioError> {
    tokio::time::sleep(Duration::from_secs(1)).await; // Venues publish with a delay.
    let mut all = Trades::new();
    let lists = Venue::of(world)?;
    let venues = if world.options.all_venues { &Exchange::ALL[..] } else { &[Exchange::Kraken] };
    for venue in venues.iter().map(|venue| venue.name()) {
        for symbol in world.options.symbols() {
            for trade in lists.listed_trades((venue, symbol), span).await? {
                let row = parse_row(trade.id, &trade.price, &trade.quantity)?;
                let rows = all.entry((venue.to_owned(), symbol.to_owned())).or_default();
                rows.extend((!trade.unreadable).then_some(row));
            }
        }
    }
    Ok(all)
}

fn parse_row(id: u64, price: &str, quantity: &str) -> Result<Row, ScenarioError> {
    Ok((
        id,
        parse_units(price).map_err(ScenarioError::new)?,
        parse_units(quantity).map_err(ScenarioError::new)?,
    ))
}

async fn read_event_log(
    world: &World,
    site: &Site,
    listed: &Trades,
) -> Result<Trades, ScenarioError> {
    let (worker, mut all) = (site.worker_api.to_string(), Trades::new());
    for ((venue, symbol), wanted) in listed {
        let (Some(first), Some(last)) = (wanted.first(), wanted.last()) else { continue };
        let (rows, mut after) =
            (all.entry((venue.clone(), symbol.clone())).or_default(), first.0 - 1);
        while after < last.0 {
            let path =
                format!("/v1/hot/trades?venue={venue}&symbol={symbol}&after={after}&limit=5000");
            let page: HotStream =
                world.ana().get_from_worker(&worker, &path).await.map_err(ScenarioError::new)?;
            for trade in &page.rows {
                rows.push(parse_row(trade.id, &trade.price, &trade.quantity)?);
            }
            after = page.rows.last().map_or(u64::MAX, |trade| trade.id);
        }
    }
    Ok(all)
}

async fn read_table(world: &World, site: &Site) -> Result<Trades, ScenarioError> {
    let tables = tiers::trades_tables(&world.lab, world.ana()).await;
    let mut tables = tables.map_err(ScenarioError::new)?.into_iter();
    let table = tables.find(|table| table.region.as_str() == site.name);
    let mut all = Trades::new();
    for (file, hash) in
        tiers::table_files(Path::new(&table.ok_or(ScenarioError::new("no table yet"))?.folder))?
    {
        for trade in trades::read(std::fs::read(file)?.into(), hash)? {
            let [price, quantity] =
                [trade.price, trade.quantity].map(|it| it.unsigned_abs() / TABLE_UNIT);
            let source = (trade.venue.into_owned(), trade.symbol.to_string());
            all.entry(source).or_default().push((trade.id, price, quantity));
        }
    }
    all.values_mut().for_each(|rows| rows.sort_unstable());
    Ok(all)
}
