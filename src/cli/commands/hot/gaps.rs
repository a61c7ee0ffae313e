//! `hot gaps`: shows up to when each region's trades are complete, and which trade ids are missing.

use crate::commands::copies::{ProbedRegions, connect_to_each_region};
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::model::slo::Objective;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{HotStream, IdSpan};
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::{format_time, list, or_none};
use cryptorun_view::workers::RegionResponses;

/// Maximum number of missing id ranges printed; the rest are only counted.
const SPANS_SHOWN: usize = 3;

#[derive(Clone, Debug, Args)]
pub struct Gaps {
    /// Only this region
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
}

pub async fn run(args: Gaps, context: &mut Context) -> CommandResult {
    let mut streams: Vec<HotStream> = Vec::new();
    let ProbedRegions { responding, unavailable } =
        connect_to_each_region(args.region.as_ref(), context).await?;
    for workers in responding {
        streams.extend(workers.get::<HotStream>("/v1/hot/streams").await?);
    }
    context.show(&streams, |streams, screen| {
        let mut table =
            Table::new(&["REGION", "VENUE", "SYMBOL", "LAST", "COMPLETE TO", "MISSING"]);
        for stream in streams {
            let missing = format_missing_ids(&stream.missing);
            let tone = if stream.missing.is_empty() { Tone::Plain } else { Tone::Bad };
            table.row(&[
                &stream.region,
                &stream.venue,
                &stream.symbol,
                &or_none(stream.last),
                &format_time(stream.proven_to.unwrap_or(stream.watermark)),
                &Cell::toned(missing, tone),
            ]);
        }
        table.draw(&screen.terminal)
    })?;
    let is_complete = streams.iter().all(|stream| stream.missing.is_empty());
    // A region that receives no trades cannot know which ones it lacks.
    let lagging =
        streams.iter().filter(|stream| stream.lag.0 > Objective::HotLag.thresholds().critical);
    let lagging =
        lagging.map(|stream| (stream.region.clone(), format!("it is {} behind", stream.lag)));
    RegionResponses::<()> { rows: Vec::new(), unavailable: lagging.chain(unavailable).collect() }
        .require_all()?;
    Ok(if is_complete { Exit::Done } else { Exit::CheckFailed })
}

pub(crate) fn format_missing_ids(spans: &[IdSpan]) -> String {
    let count: u64 = spans.iter().map(|span| (span.last - span.first).saturating_add(1)).sum();
    if count == 0 {
        return "none".to_owned();
    }
    let ids = spans.iter().take(SPANS_SHOWN).map(|span| match span.first == span.last {
        true => span.first.to_string(),
        false => format!("{}–{}", span.first, span.last),
    });
    let more = if spans.len() > SPANS_SHOWN { ", …" } else { "" };
    format!("{count}: {}{more}", list(ids))
}
