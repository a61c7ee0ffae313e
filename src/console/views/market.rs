//! The market page: a ranking of all pairs beside the chart of one. Its address holds everything that the user chose.

pub mod chart;
mod scan;

use super::incidents::{format_as_sentence, outages};
use crate::monitor::NodeSnapshot;
use crate::page::PageAddress;
use crate::sources::market::{MarketSource, ScopeCopy};
use chart::ChartChoices;
use cryptorun_view::scan::lookback_progress;
use maud::{Markup, html};
use scan::ScanChoices;

/// Returns the content, and the address with the charted pair, so that the chart stays when another pair takes the lead.
pub async fn render(
    source: &MarketSource,
    snapshot: &NodeSnapshot,
    asked: &PageAddress,
) -> (Markup, PageAddress) {
    let Some(copy) = ScopeCopy::choose(snapshot, asked) else {
        return (html! { p.alert.warn { "This cluster has no warm scope." } }, asked.clone());
    };
    let parameters = ScanChoices::of(asked).parameters();
    let (factors, fetches) = tokio::join!(
        source.factors(&copy, &parameters),
        source.fetches(snapshot, &copy.scope.group)
    );
    let rows = factors.value.as_deref().map_or(&[][..], |it| &it.rows);
    let default = match asked.get("symbol") {
        Some(symbol) => rows.iter().find(|it| it.symbol == symbol && asked.get("venue").is_none()),
        None => ScanChoices::of(asked).shown(rows).first().copied(),
    };
    let page = default
        .map_or(asked.clone(), |it| asked.with("symbol", &it.symbol).with("venue", &it.venue));
    let choices = ChartChoices::of(&page, snapshot.status.at.wall);
    let candles = choices.read(source, &copy).await;
    let progress = fetches.value.as_deref().and_then(|it| lookback_progress(it));
    let content = html! {
        div #notes .stack {
            (outages(snapshot, &copy.region))
            @if let Some((fetch, sentence)) = progress {
                label.alert.busy #progress { (format_as_sentence(&sentence)) progress value=(fetch.sources_ready) max=(fetch.sources) {} }
            }
        }
        div.market #market data-in-place {
            (ScanChoices::of(&page).render(snapshot, &copy, &factors))
            (choices.render(snapshot, &copy, candles.as_ref(), rows))
        }
    };
    (content, page)
}
