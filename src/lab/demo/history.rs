//! Imports nine days of simulated trades into a demo started with `--hold`, so that there is enough history to compute
//! every analytics factor.

use super::DemoError;
use super::layout::{Lab, USERS};
use super::operator::Operator;
use cryptorun_archive::responses::DataTrades;
use std::collections::BTreeMap;
use std::fmt::Write;

const MINUTE_MS: u64 = 60_000;
const HISTORY_MS: u64 = 9 * 24 * 60 * MINUTE_MS;
const MEAN_TRADE_INTERVAL_MS: u64 = 15 * MINUTE_MS;

/// For each venue and symbol, imports a random walk of prices that ends at the first live trade. Skips pairs that have
/// not traded.
pub async fn import(lab: &Lab) -> Result<(), DemoError> {
    let ana = Operator::new(lab, USERS[0])?;
    let failed = |reason: String| {
        DemoError::cannot_start("cannot import the demo's history", std::io::Error::other(reason))
    };
    let live: DataTrades = ana
        .get_from_worker(&lab.sites[0].worker_api.to_string(), "/v1/data/trades")
        .await
        .map_err(|error| failed(error.to_string()))?;
    let firsts: BTreeMap<_, _> =
        live.rows.iter().rev().map(|it| ((&it.venue, &it.symbol), it)).collect();
    let mut csv = "venue,symbol,time,price,quantity\n".to_owned();
    for ((venue, symbol), first) in firsts {
        // Seed by symbol, so that a symbol has the same random walk at every venue.
        let mut state = symbol
            .bytes()
            .fold(1_u64, |hash, byte| hash.wrapping_mul(131).wrapping_add(byte.into()));
        let mut uniform = || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 11) as f64 / (1_u64 << 53) as f64
        };
        let venue = if venue == "binance" { "binance.us" } else { venue };
        let (mut price, mut ago) = (first.price.parse::<f64>().unwrap_or(1.0), 2 * MINUTE_MS);
        while ago < HISTORY_MS {
            let quantity = (200.0 + 20_000.0 * uniform().powi(3)) / price;
            let _ =
                writeln!(csv, "{venue},{symbol},{},{price:.8},{quantity:.8}", first.time.0 - ago);
            price *= 1.0 + (uniform() - 0.5) * 0.012;
            ago += MEAN_TRADE_INTERVAL_MS / 2 + (uniform() * MEAN_TRADE_INTERVAL_MS as f64) as u64;
        }
    }
    let file = lab.folder.join("simulated-history.csv");
    std::fs::write(&file, csv).map_err(|error| failed(error.to_string()))?;
    let done = ana.run_cli(&["cold", "import", &file.display().to_string()]).await?;
    if done.code == 0 { Ok(()) } else { Err(failed(done.stderr)) }
}
