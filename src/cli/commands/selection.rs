//! The options that select data from a worker's read API.

use super::copies::connect_to_scope;
use crate::{Context, Failure};
use bytes::Bytes;
use clap::Args;
use cryptorun_archive::responses::DataOrigin;
use cryptorun_client::api::transport::Download;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::WallTime;
use cryptorun_view::client::{CliClient, query};
use cryptorun_view::render::text::{format_time, one_line};
use futures_util::stream::BoxStream;
use std::str::FromStr;
use std::time::Duration;

/// Timeout for a response, and for each further chunk of it.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// Options that select which region's copy to read.
#[derive(Clone, Debug, Args)]
pub struct CopyArgs {
    /// Read this region's copy [default: the holder's, or another if the holder does not respond]
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
    /// Query this worker directly, without the control plane
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "region")]
    worker: Option<String>,
}

/// Options that select the venues and symbols to read.
#[derive(Clone, Debug, Args)]
pub struct SourceArgs {
    /// Symbols, such as BTC/USD,ETH/USD [default: all]
    #[arg(long = "symbol", alias = "symbols", value_name = "SYMBOL", value_delimiter = ',', value_parser = Symbol::from_str)]
    pub symbols: Vec<Symbol>,
    /// Venues [default: all]
    #[arg(long = "venue", alias = "venues", value_name = "VENUE", value_delimiter = ',')]
    pub venues: Vec<String>,
}

impl CopyArgs {
    /// Returns a client for the selected worker, and the query parameter `group=…` that names the scope's group.
    pub async fn connect(
        &self,
        tier: Tier,
        group: &str,
        context: &mut Context,
    ) -> Result<(CliClient, String), Failure> {
        let requested = ScopeId::new(tier, group);
        let (worker, scope) = match &self.worker {
            Some(worker) => (context.client.at(worker), requested),
            None => connect_to_scope(&requested, self.region.as_ref(), context).await?,
        };
        Ok((worker.within(READ_TIMEOUT), format!("group={}", query(&scope.group))))
    }
}

impl SourceArgs {
    /// Returns query parameters, each with a leading `&`.
    pub fn query(&self) -> String {
        let symbols: Vec<&str> = self.symbols.iter().map(Symbol::as_str).collect();
        format!("&symbols={}&venues={}", query(&symbols.join(",")), query(&self.venues.join(",")))
    }
}

/// Returns query parameters for the times that are given.
pub fn time_params<const N: usize>(times: [(&str, Option<WallTime>); N]) -> String {
    times.into_iter().filter_map(|(name, at)| Some(format!("&{name}={}", at?))).collect()
}

/// Describes where a response's data came from and how current it is: region, fencing token, log position and age.
pub fn origin_line(origin: &DataOrigin) -> String {
    let DataOrigin { region, authority, token, position, staleness, proven_to, watermark, .. } =
        origin;
    let age = match proven_to.unwrap_or(*watermark) {
        WallTime(0) => "no live data yet".to_owned(),
        complete_to => format!("{staleness} old · complete to {}", format_time(complete_to)),
    };
    let line = format!("{region} · {authority} · token {token} · position {position} · {age}\n");
    match origin.withheld.iter().map(|it| it.time).min() {
        Some(first) => format!(
            "{line}damaged or quarantined candles are withheld, from {} on\n",
            format_time(first)
        ),
        None => line,
    }
}

/// Prints a response's warnings on standard error, which keeps them out of JSON and CSV.
pub fn print_warnings(warnings: impl IntoIterator<Item = impl AsRef<str>>, context: &mut Context) {
    for warning in warnings {
        context.screen.print_stderr(format_args!("warning: {}", one_line(warning.as_ref())));
    }
}

/// Starts to download rows that are passed on unread, and prints their warnings.
pub async fn download_rows(
    worker: &CliClient,
    path: &str,
    context: &mut Context,
) -> Result<BoxStream<'static, Result<Bytes, String>>, Failure> {
    let Download { headers, chunks } = worker.download(path).await?;
    let lists = headers.iter().filter(|(name, _)| name == "x-cryptorun-warnings");
    print_warnings(
        lists.flat_map(|(_, list)| list.split(" | ")).filter(|it| !it.is_empty()),
        context,
    );
    Ok(chunks)
}
