//! The table schemas in the Delta Lake log: column types, descriptions and units.
//!
//! A schema only grows. A newer release may add nullable columns; old files stay unchanged, and their rows have nulls
//! there. A release that does not know a column keeps it in the schema.

use crate::tables::funding::{OPEN_INTEREST, RATES};
use serde_json::{Value, json};

/// Returns the table's description for the Delta Lake metadata.
pub(crate) fn description(table: &str) -> &'static str {
    match table {
        crate::tables::candles::TABLE => {
            "Closed candles of one minute; the highest revision of each counts"
        }
        crate::tables::intervals::TABLE => {
            "Candles of longer intervals, summed from those of one minute; the highest revision of each counts"
        }
        crate::tables::external::TABLE => {
            "Candles from venues and from files, as their source gave them; partitioned by the first day of the month"
        }
        crate::tables::liquidity::TABLE => {
            "Spread and order book depth at each full minute; none where no verified book was known"
        }
        crate::tables::quotes::TABLE => {
            "Best bid and ask, once a second; none where no verified price was known"
        }
        RATES => {
            "The funding rates that the venues fixed for the perpetual contracts of the scope's pairs"
        }
        OPEN_INTEREST => "Samples of those contracts' open interest and predicted funding rate",
        crate::tables::trades::CSV_TABLE => "CSV copies of the files of trades",
        _ => "Trades, each once, by the venue's number",
    }
}

/// Returns the format of a table's files.
pub(crate) fn format_provider(table: &str) -> &'static str {
    if table == crate::tables::trades::CSV_TABLE { "csv" } else { "parquet" }
}

fn column_comment(table: &str, column: &str) -> &'static str {
    match column {
        "venue" => "Where it trades, such as kraken",
        "symbol" => "Base and quote currency, such as BTC/USD",
        "time" if table == crate::tables::trades::TABLE => "The venue's time",
        "time" if table == crate::tables::quotes::TABLE => "The second in which it stood",
        "time" if table == crate::tables::liquidity::TABLE => {
            "The full minute at which the book was measured"
        }
        "time" if table == RATES => "When the venue fixed the rate",
        "time" if table == OPEN_INTEREST => "When the open interest was measured",
        "known_at" => "When the row was received; for fetched history, 15 minutes after its time",
        "interval_seconds" => "The period that the rate is for; for fetched open interest, an hour",
        "contract" => "The venue's name of the contract",
        "pairs" => "The spot pairs whose price agreed with the contract's, separated by spaces",
        "rate" => "The fraction of a position that longs pay to shorts for the interval",
        "predicted_rate" => "The venue's prediction of the next rate",
        "open_interest" => "In the base currency; each position counts once",
        "time" => "When the candle begins",
        "date" if table == crate::tables::external::TABLE => {
            "The first day of the month of time, in UTC"
        }
        "date" => "The day of time, in UTC",
        "id" => "The venue's number of the trade",
        "price" => "In the quote currency",
        "quantity" | "volume" => "In the base currency",
        "taker" => "The side that took liquidity",
        "interval" if table == crate::tables::external::TABLE => {
            "How long the candle is: 1m, 5m, 15m, 30m, 1h, 4h, 12h, 1d or 1w, in UTC"
        }
        "origin" => "Where the candle came from: venue or file. One time may have a row of each",
        "import" => "The id of the import or fetch that stored the row",
        "interval" => "How long the candle is: 5m, 15m, 1h, 4h or 1d, in UTC",
        "open" | "high" | "low" | "close" => "A price, in the quote currency",
        "quote_volume" => "What was paid for the volume, in the quote currency",
        "taker_buy_volume" => "The part of the volume that takers bought; null if it is not known",
        "trades" => "How many there were",
        "complete" => "Whether none is missing",
        "revision" => "Grows with each change; the highest one counts",
        "bid" | "ask" => "The best price, in the quote currency",
        "bid_quantity" | "ask_quantity" => "What is offered at that price, in the base currency",
        "spread_bps" => "Best ask minus best bid, in basis points of the mid price",
        "spread_mean_bps" => "The mean of the last 60 seconds; null if fewer than 30 had a spread",
        "bid_depth_0_5" | "ask_depth_0_5" => {
            "Orders within 0.5 % of the mid price, in the quote currency"
        }
        "bid_depth_1" | "ask_depth_1" => {
            "Orders within 1 % of the mid price, in the quote currency"
        }
        "bid_depth_2" | "ask_depth_2" => {
            "Orders within 2 % of the mid price, in the quote currency"
        }
        name if name.contains("_complete_") => {
            "Whether the known levels reach the band's edge; if not, the depth is a lower bound"
        }
        _ => "",
    }
}

fn current_fields(table: &str) -> Vec<Value> {
    let field = |(name, kind)| {
        let metadata = json!({ "comment": column_comment(table, name) });
        json!({ "name": name, "type": kind, "nullable": true, "metadata": metadata })
    };
    crate::tables::layout(table).delta_columns().map(field).collect()
}

fn schema_string(fields: &[Value]) -> String {
    json!({ "type": "struct", "fields": fields }).to_string()
}

/// Returns this release's schema of a table, as a Delta Lake `schemaString`.
pub fn schema(table: &str) -> String {
    schema_string(&current_fields(table))
}

/// Adds this release's columns to `known`, the schema in the table's log. Returns the updated schema, or `None` if
/// nothing changes. Columns that this release does not know are kept.
pub fn evolve(table: &str, known: &str) -> Option<String> {
    let logged: Value = serde_json::from_str(known).unwrap_or_default();
    let logged = logged["fields"].as_array().cloned().unwrap_or_default();
    let mut fields = logged.clone();
    for field in current_fields(table) {
        match fields.iter_mut().find(|it| it["name"] == field["name"]) {
            Some(known) => *known = field,
            None => fields.push(field),
        }
    }
    (fields != logged).then(|| schema_string(&fields))
}

/// Returns the schema in a log entry, if the entry has a `metaData` action.
pub fn from_entry(entry: &[u8]) -> Option<String> {
    let mut actions = entry.split(|byte| *byte == b'\n').filter_map(|line| {
        let action: Value = serde_json::from_slice(line).ok()?;
        Some(action.get("metaData")?.get("schemaString")?.as_str()?.to_owned())
    });
    actions.next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{candles, external, intervals, liquidity, quotes, trades};

    const TABLES: [&str; 8] = [
        RATES,
        OPEN_INTEREST,
        trades::TABLE,
        external::TABLE,
        candles::TABLE,
        intervals::TABLE,
        quotes::TABLE,
        liquidity::TABLE,
    ];

    #[test]
    fn every_column_has_a_description() {
        for table in TABLES {
            assert!(!description(table).is_empty());
            for field in current_fields(table) {
                assert_ne!(field["metadata"]["comment"], "", "{table}: {}", field["name"]);
            }
        }
    }

    #[test]
    fn schema_evolution_adds_columns_and_keeps_unknown_ones() {
        for table in TABLES {
            assert_eq!(evolve(table, &schema(table)), None);
            // An older release's schema, without comments and without the first column.
            let bare = |name: &Value| json!({"name": name, "type": "string", "metadata": {}});
            let old: Vec<Value> =
                current_fields(table).iter().skip(1).map(|it| bare(&it["name"])).collect();
            let now: Value =
                serde_json::from_str(&evolve(table, &schema_string(&old)).unwrap()).unwrap();
            let now = now["fields"].as_array().unwrap();
            assert!(
                current_fields(table).iter().all(|field| now.contains(field))
                    && now.len() == current_fields(table).len()
            );

            // A newer release's schema, with an additional column.
            let mut later = current_fields(table);
            later.insert(2, bare(&json!("fee")));
            assert_eq!(evolve(table, &schema_string(&later)), None);
            later.remove(0);
            let grown = evolve(table, &schema_string(&later)).unwrap();
            assert!(grown.contains("\"fee\"") && grown.contains("\"venue\""), "{grown}");
        }
    }
}
