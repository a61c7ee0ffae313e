//! Generates `docs/openapi-worker.json` from the table of routes and their response types.
//!
//! After a change: `CRYPTORUN_WRITE_OPENAPI=1 .ci/full openapi`.

use crate::api::routes::Route;
use crate::api::{OPENAPI, routes};
use cryptorun_archive::break_decisions::BreakDecision;
use cryptorun_archive::breaks::PriceBreak;
use cryptorun_archive::fetch::{FetchRequest, FetchStatus};
use cryptorun_archive::responses::{
    DataCandles, DataFactors, DataTrades, ImportProgress, ImportStatus, ReconstructedUniverse,
};
use cryptorun_archive::tables::liquidity::HotLiquidity;
use cryptorun_core::wire::*;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

type Schemas = Map<String, Value>;
/// Builds a response's OpenAPI `content` object, keyed by media type.
type Content = fn(&mut Schemas) -> Value;

fn schema<T: ToSchema>(schemas: &mut Schemas) -> Value {
    let mut all = vec![(T::name().into_owned(), T::schema())];
    T::schemas(&mut all);
    schemas.extend(
        all.into_iter().map(|(name, schema)| (name, serde_json::to_value(schema).unwrap())),
    );
    json!({ "$ref": format!("#/components/schemas/{}", T::name()) })
}

fn json_content<T: ToSchema>(schemas: &mut Schemas) -> Value {
    json!({ "application/json": { "schema": schema::<T>(schemas) } })
}

fn json_array_content<T: ToSchema>(schemas: &mut Schemas) -> Value {
    json!({ "application/json": { "schema": { "type": "array", "items": schema::<T>(schemas) } } })
}

fn export_content<T: ToSchema>(schemas: &mut Schemas) -> Value {
    with_other_formats(json_content::<T>(schemas))
}

fn with_other_formats(mut content: Value) -> Value {
    for format in
        ["text/csv", "application/vnd.apache.parquet", "application/vnd.apache.arrow.stream"]
    {
        content[format] = json!({});
    }
    content
}

const EVENTS: Content = |_| json!({ "text/event-stream": {} });
const TEXT: Content = |_| json!({ "text/plain": {} });
const OBJECT: Content = |_| json!({ "application/json": { "schema": { "type": "object" } } });
const OBJECTS: Content = |_| json!({ "application/json": { "schema": { "type": "array", "items": { "type": "object" } } } });

/// Each route's method, path, parameters (`!` marks a required one), response content and summary.
#[rustfmt::skip]
const ROUTES: &[(&str, &str, &str, Content, &str)] = &[
    ("get", "/v1/data/candles", "symbols venues interval since until limit closed at format numbers group", export_content::<DataCandles>,
        "Candles of many symbols, from any tier; `limit` counts rows per symbol; without it and `since`, the last 200 intervals"),
    ("get", "/v1/data/factors", "symbols venues sort order limit min_turnover status traded_within max_spread_bps min_depth as_of since until every format numbers group",
        export_content::<DataFactors>, "The latest factors, or those of past times; filters, `sort` and `limit` apply to each time"),
    ("get", "/v1/data/trades", "symbols venues since until at format numbers group", export_content::<DataTrades>,
        "Trades by time; without `since`, the last hour"),
    ("get", "/v1/data/breaks", "symbols venues since group", json_array_content::<PriceBreak>,
        "Price breaks and the decisions about them; without `since`, those of the last 40 days"),
    ("get", "/v1/data/funding", "symbols venues since until open_interest format group", |all| with_other_formats(OBJECT(all)),
        "Funding rates or open interest by day; without `since`, the last 24 hours"),
    ("get", "/v1/data/universe", "group", json_content::<ReconstructedUniverse>, "The pairs that the rule would have selected before it was recorded"),
    ("get", "/v1/data/stream", "symbols venues interval events since format after group", EVENTS,
        "Events `trade`, `candle`, `scan` and `reset` of many symbols; `format` is that of a scan; resumes with `Last-Event-ID` or `after`"),
    ("get", "/v1/data/coverage", "format", |all| with_other_formats(json_array_content::<SourceCoverage>(all)), "Which trades each scope has"),
    ("get", "/v1/data/checks", "", json_array_content::<ScopeChecks>, "The latest validation results"),
    ("get", "/v1/data/conflicts", "", json_array_content::<TradeConflict>, "Trade ids that came with two payloads"),
    ("get", "/v1/hot/trades", "symbol! venue after limit", json_content::<HotStream>, "One symbol's recent trades"),
    ("get", "/v1/hot/quotes", "symbol venue", json_array_content::<HotQuote>, "Best bids and asks"),
    ("get", "/v1/hot/liquidity", "symbol venue", json_array_content::<HotLiquidity>, "Spreads and order book depths"),
    ("get", "/v1/hot/traffic", "", json_content::<HotTraffic>, "Bytes stored and sent to other regions"),
    ("get", "/v1/hot/feeds", "", json_array_content::<HotFeed>, "The state of each venue's feed"),
    ("get", "/v1/hot/pairs", "quote", json_array_content::<HotPairs>, "The pairs that each venue lists"),
    ("get", "/v1/hot/stream", "symbol! venue after", EVENTS, "Events `trade`, `gap` and `quote` of one symbol"),
    ("get", "/v1/hot/streams", "", json_array_content::<HotStream>, "Each source's gaps and lag"),
    ("get", "/v1/hot/reconciliation", "", json_content::<HotReconciliation>, "The last comparison with other regions"),
    ("post", "/v1/hot/reconciliation", "", json_content::<HotReconciliation>, "Start a comparison with other regions"),
    ("get", "/v1/warm/candles", "symbol! venue since until limit min_position wait_ms max_staleness_ms scope group",
        json_content::<Candles>, "One symbol's one-minute candles in the warm tier"),
    ("get", "/v1/warm/digest", "scope group", json_content::<WarmDigest>, "A hash of all candles"),
    ("get", "/v1/warm/cache", "", json_array_content::<WarmCache>, "The candle cache's hit rate"),
    ("get", "/v1/warm/forks", "", json_array_content::<ForkStatus>, "Writes that a failover cut off"),
    ("get", "/v1/warm/reconciliation", "scope group", json_content::<ReconciliationPlan>, "What merging the forks would change"),
    ("get", "/v1/cold/tables", "", json_array_content::<ColdTable>, "The history tables"),
    ("post", "/v1/cold/backfill", "cold_scope table from", json_array_content::<ColdTable>, "Copy missing files from other regions"),
    ("post", "/v1/cold/verify", "cold_scope at table from", json_array_content::<ColdTable>, "Check every file's hash"),
    ("post", "/v1/cold/lost", "cold_scope! file!", json_content::<LostFile>, "Remove a file that no region has from its table"),
    ("post", "/v1/cold/import", "cold_scope! id name dry_run skip_conflicts will_finish batch cold_after", json_array_content::<ImportedRows>, "Import a batch of trades"),
    ("post", "/v1/cold/import/candles", "cold_scope! id! name dry_run skip_conflicts will_finish batch cold_after", json_array_content::<ImportedRows>,
        "Import a batch of candles"),
    ("get", "/v1/cold/fetches", "cold_scope! id", json_array_content::<FetchStatus>, "The look-back and the requested fetches; only the holder answers"),
    ("post", "/v1/cold/fetches", "cold_scope!", json_content::<FetchStatus>, "Start a fetch from the venues, or plan it"),
    ("post", "/v1/cold/fetches/cancel", "cold_scope! id!", json_content::<FetchStatus>, "Stop a fetch; its rows stay"),
    ("get", "/v1/cold/imports", "cold_scope! id", json_array_content::<ImportStatus>, "Imports, newest first"),
    ("post", "/v1/cold/imports/finish", "cold_scope! id stopped", json_content::<ImportProgress>, "End an import, and rebuild the candles of imported trades"),
    ("post", "/v1/cold/imports/revert", "cold_scope! id!", json_content::<ImportProgress>, "Remove an import's rows"),
    ("post", "/v1/cold/breaks", "cold_scope!", json_content::<BreakDecision>, "Confirm or dismiss a price break"),
    ("post", "/v1/cold/rollback", "cold_scope! dry_run", OBJECT, "Discard table versions that the worker's state lacks"),
    ("get", "/v1/residency", "", json_array_content::<ResidentDestination>, "The brokers, buckets and backups of resident scopes"),
    ("get", "/v1/slo", "", json_array_content::<SloSample>, "This region's service levels"),
    ("get", "/v1/journal", "scope group", json_content::<Journal>, "The tokens that this copy accepted and rejected"),
    ("get", "/v1/beliefs", "", OBJECTS, "The periods in which this process held each lease"),
    ("get", "/v1/roster", "", OBJECT, "The pinned roster's hashes and last entry, and the refused moves"),
    ("get", "/v1/certs", "", json_content::<Credentials>, "The certificates in use"),
    ("get", "/v1/openapi.json", "", OBJECT, "This document"),
    ("get", "/live", "", TEXT, "200 while the process runs"),
    ("get", "/ready", "", TEXT, "200 once the worker has had a session"),
    ("get", "/holder", "scope group", TEXT, "200 if this worker writes the scope"),
    ("get", "/lag", "tier scope group max", TEXT, "The copy's age in seconds; 503 above `max`"),
    ("get", "/partition", "", json_content::<PartitionState>, "Whether the worker is cut off from the cluster"),
    ("get", "/health", "", OBJECT, "Each scope's role, age and failing checks"),
    ("get", "/metrics", "", TEXT, "Prometheus metrics"),
];

fn parameter(spec: &str) -> Value {
    const TIME: &str = "an RFC 3339 time, a date in UTC, milliseconds since 1970, or a span before now such as `1h`";
    let text = |example: &str| json!({ "type": "string", "examples": [example] });
    let choice = |values: &[&str]| json!({ "type": "string", "enum": values });
    let (count, flag) = (json!({ "type": "integer", "minimum": 0 }), json!({ "type": "boolean" }));
    let name = spec.trim_end_matches('!');
    let (schema, description) = match name {
        "symbols" => (text("BTC/USD,ETH/USD"), "comma-separated; default: all"),
        "venues" => (text("kraken"), "comma-separated; default: all"),
        "symbol" => (text("BTC/USD"), "a pair"),
        "venue" => (text("kraken"), "default: the first venue at which the symbol is recorded"),
        "interval" => {
            (text("2h"), "a whole number of `m`, `h`, `d` or `w`, up to 30 days; default: `1m`")
        }
        "every" => (text("4h"), "the interval between two rows of a symbol; default: `1h`"),
        "closed" => (flag, "leave out the candles whose interval has not ended"),
        "open_interest" => (flag, "return samples of open interest instead of rates"),
        "as_of" => (text("1h"), TIME),
        "min_turnover" => (text("250k"), "the least `turnover_24h`"),
        "min_depth" => (text("10k"), "the least depth within 2 % on each side"),
        "max_spread_bps" => {
            (json!({ "type": "number", "minimum": 0 }), "the largest `spread_mean_bps`")
        }
        "traded_within" => (text("15m"), "the longest time since the last trade"),
        "status" => (
            text("trading"),
            "comma-separated: `trading`, `halted`, `delisted`, `unfollowed`, `imported`",
        ),
        "will_finish" => {
            (flag, "the client will announce the import's end with `/v1/cold/imports/finish`")
        }
        "stopped" => (flag, "the import ended before all its rows were sent"),
        "since" | "until" => (text("1h"), TIME),
        "at" => (text("2026-01-10T00:00:00Z"), "read only the tables, as they were at this time"),
        "limit" => (count, "the most rows; for `/v1/data/candles`, the most intervals"),
        "format" => (choice(&["json", "csv", "parquet", "arrow"]), "default: `json`"),
        "numbers" => {
            (choice(&["exact", "float"]), "the type of prices and quantities; default: `exact`")
        }
        "batch" => (count, "this batch's number within its import"),
        "cold_after" => {
            (count, "wait until the batch with this number is the import's last written one")
        }
        "sort" => (text("return_24h"), "a numeric column; rows without a value come last"),
        "order" => (choice(&["desc", "asc", "abs"]), "default: `desc`"),
        "events" => {
            (text("scans"), "comma-separated: `trades`, `candles`, `scans`; default: the first two")
        }
        "group" => (text("global"), "the scope's group; default: `global`"),
        "scope" => (text("warm/global"), "a scope; default: the warm scope of `group`"),
        "cold_scope" => (text("cold/global"), "a cold scope"),
        "tier" => (text("warm"), "default: `warm`"),
        "max" => (text("90s"), "the largest acceptable age"),
        "after" => (count, "start after this trade id; for `/v1/data/stream`, after this event id"),
        "quote" => (text("USD"), "only pairs with this quote currency"),
        "min_position" => (count, "respond with 409 unless the copy has this record"),
        "wait_ms" => (count, "how long to wait for `min_position`, at most 10000"),
        "max_staleness_ms" => (count, "respond with 409 if the copy is older"),
        "table" | "from" => (text(""), "continue at the `table` and `next` of the last response"),
        "file" => (text("date=2026-01-10/0.parquet"), "as `cold ls` names it"),
        "id" => (
            text("I-3f9a1c27e0"),
            "an import; the client of a new one chooses ten hexadecimal digits",
        ),
        "name" => (text("XBTUSD.csv"), "the names of the files, for the list of imports"),
        "dry_run" => (flag, "change nothing"),
        "skip_conflicts" => {
            (flag, "skip rows that contradict stored trades, instead of refusing the batch")
        }
        other => panic!("{other} has no description"),
    };
    let name = name.trim_start_matches("cold_");
    json!({ "name": name, "in": "query", "required": spec.ends_with('!'), "description": description, "schema": schema })
}

fn document() -> Value {
    let (mut schemas, mut paths, mut table) = (Schemas::new(), json!({}), routes::route_table());
    let problem = schema::<Problem>(&mut schemas);
    for (method, path, parameters, content, summary) in ROUTES {
        let is_described =
            |it: &mut Route| it.path == *path && it.method.as_str().eq_ignore_ascii_case(method);
        let route = table.extract_if(.., is_described).next();
        assert_eq!(route.is_some(), path.starts_with("/v1/"), "{method} {path}");
        let needs = match route {
            Some(Route { role, tier: Some(tier), .. }) => {
                format!("Needs the role {role} for the {tier} tier.")
            }
            Some(Route { role, .. }) => format!("Needs the role {role}."),
            None => "Needs the role reader on this port, and none on the health port.".to_owned(),
        };
        paths[*path][*method] = json!({
            "operationId": format!("{method}{}", path.replace("/v1", "").replace(['/', '.'], "_")),
            "summary": summary,
            "description": needs,
            "parameters": parameters.split_whitespace().map(parameter).collect::<Vec<_>>(),
            "responses": {
                "200": { "description": "success", "content": content(&mut schemas) },
                "default": { "description": "failure", "content": { "application/problem+json": { "schema": problem }, "text/plain": {} } },
            },
        });
    }
    let undescribed: Vec<_> = table.iter().map(|it| it.path).collect();
    assert_eq!(undescribed, [""; 0], "routes without a description");
    let batch = json!({ "description": "the batch format in formats.md", "content": { "application/octet-stream": {} } });
    paths["/v1/cold/import"]["post"]["requestBody"] = batch.clone();
    paths["/v1/cold/import/candles"]["post"]["requestBody"] = batch;
    paths["/v1/cold/fetches"]["post"]["requestBody"] =
        json!({ "required": true, "content": json_content::<FetchRequest>(&mut schemas) });
    paths["/v1/cold/breaks"]["post"]["requestBody"] =
        json!({ "required": true, "content": json_content::<BreakDecision>(&mut schemas) });
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "cryptorun data API",
            "version": "1",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
            "description": "Served by each worker. It requires mutual TLS; the certificate's SPIFFE id is the identity.",
        },
        "paths": paths,
        "components": { "schemas": schemas },
    })
}

#[test]
fn the_served_document_describes_every_route() {
    let document = document();
    for reference in document.to_string().split("\"#/components/schemas/").skip(1) {
        let name = reference.split('"').next().unwrap();
        assert!(document["components"]["schemas"].get(name).is_some(), "{name} has no schema");
    }
    let generated = serde_json::to_string_pretty(&document).unwrap() + "\n";
    if std::env::var_os("CRYPTORUN_WRITE_OPENAPI").is_some() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi-worker.json");
        std::fs::write(path, &generated).unwrap();
    }
    let served: Value = serde_json::from_str(OPENAPI).unwrap();
    assert!(served == document, "docs/openapi-worker.json is out of date");
}
