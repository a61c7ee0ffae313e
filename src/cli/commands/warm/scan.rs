//! `warm scan`: ranks symbols by their returns or another factor.

use crate::commands::selection::{CopyArgs, SourceArgs, origin_line};
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_archive::responses::{DataFactors, FactorRow};
use cryptorun_core::model::scope::Tier;
use cryptorun_view::client::query;
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::{format_change, format_price};
use cryptorun_view::terminal::TerminalInfo;

#[derive(Clone, Debug, Args)]
pub struct Scan {
    #[command(flatten)]
    sources: SourceArgs,
    /// Factor to rank by: 1h, 4h, 12h, 24h, 7d, rsi, atr, vwap, relative_volume or price
    #[arg(long, value_name = "FACTOR", default_value = "24h", value_parser = parse_factor_name)]
    sort: String,
    /// Highest first, lowest first, or largest absolute value first
    #[arg(long, default_value = "desc", value_parser = ["desc", "asc", "abs"])]
    order: String,
    /// Maximum number of rows
    #[arg(long, default_value_t = 20)]
    limit: u32,
    /// Scope group, such as global in warm/global
    #[arg(long, default_value = "global", value_parser = cryptorun_view::args::parse_warm_group)]
    group: String,
    #[command(flatten)]
    copy: CopyArgs,
}

/// Converts a `--sort` value, such as `24h` or `rvol`, to the name of a factor. The worker validates that name.
fn parse_factor_name(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(match text.trim().to_lowercase().replace('-', "_") {
        name if name == "rvol" => "relative_volume".to_owned(),
        name if name.starts_with(|c: char| c.is_ascii_digit()) => format!("return_{name}"),
        name => name,
    })
}

pub async fn run(args: Scan, context: &mut Context) -> CommandResult {
    let (worker, group) = args.copy.connect(Tier::Warm, &args.group, context).await?;
    let (sources, sort, Scan { order, limit, .. }) =
        (args.sources.query(), query(&args.sort), &args);
    let path = format!("/v1/data/factors?{group}{sources}&sort={sort}&order={order}&limit={limit}");
    context.show(&worker.get(&path).await?, |factors, screen| table(factors, &screen.terminal))?;
    Ok(Exit::Done)
}

/// Returns the INPUT cell: "complete", or the first reason why the row's input is incomplete.
fn input_cell(row: &FactorRow) -> Cell {
    let reason = match row.status.as_str() {
        _ if row.complete => return "complete".into(),
        "" | "trading" => row.reason.split(':').next().unwrap_or_default(),
        status => status,
    };
    Cell::toned(super::get::incomplete_label(reason), Tone::Warn)
}

fn table(factors: &DataFactors, terminal: &TerminalInfo) -> String {
    if factors.rows.is_empty() {
        return origin_line(&factors.origin) + "no symbol has a closed candle yet\n";
    }
    let titles = [
        "VENUE", "SYMBOL", "PRICE", "1H", "4H", "12H", "24H", "7D", "RSI", "ATR", "VWAP", "RVOL",
        "INPUT",
    ];
    let mut table = Table::new(&titles);
    let shown = |value: Option<f64>, text: fn(f64) -> String| {
        Cell::from(value.map_or("–".to_owned(), text))
    };
    for it in &factors.rows {
        let mut cells =
            vec![(&it.venue).into(), (&it.symbol).into(), format_price(it.price).into()];
        let returns = [it.return_1h, it.return_4h, it.return_12h, it.return_24h, it.return_7d];
        cells.extend(returns.map(|value| shown(value, format_change)));
        cells.extend([
            shown(it.rsi, |it| format!("{it:.0}")),
            shown(it.atr, format_price),
            shown(it.vwap, format_price),
            shown(it.relative_volume, |it| format!("{it:.2}")),
            input_cell(it),
        ]);
        table.push(cells);
    }
    origin_line(&factors.origin) + &table.draw(terminal)
}
