//! `GET /v1/hot/feeds`: the state of each venue's connections and pairs.

use super::ApiCall;
use crate::ingest::feed::{FeedReport, SymbolReport};
use crate::ingest::model::{Source, Symbol, VenueId};
use axum::Json;
use cryptorun_core::wire::{HotFeed, HotFeedState, SetAsidePair};
use std::sync::Arc;

pub(super) async fn feeds(ApiCall { api, peer }: ApiCall) -> Json<Vec<HotFeed>> {
    let feed = |(venue, report): (VenueId, Arc<FeedReport>)| {
        let may_see = |(symbol, _): &(&Symbol, &SymbolReport)| {
            let source = Source { venue, symbol: (*symbol).clone() };
            api.may_send(&source, &peer)
        };
        let pairs = || report.symbols.iter().filter(may_see);
        let set_aside = pairs().filter_map(|(symbol, pair)| {
            let aside = pair.set_aside.as_ref()?;
            let (cause, reason) = (aside.cause.as_str().to_owned(), aside.reason.clone());
            Some(SetAsidePair { symbol: symbol.to_string(), cause, reason })
        });
        let (state, why) = feed_state(&report);
        HotFeed {
            region: api.region.clone(),
            venue: venue.to_string(),
            state,
            why,
            connections: report.connections,
            rest_paused: (report.rest_paused_until - api.platform.clock.boot()).into(),
            rest_limit: report.rest_limit,
            proven_in_bulk: report.proven_in_bulk,
            ticker_problem: report.ticker_problem.clone(),
            unreadable_frames: report.undecodable_frames,
            pairs: pairs().count() as u64,
            checksums_passed: pairs().map(|(_, pair)| pair.checksums_passed).sum(),
            checksums_failed: pairs().map(|(_, pair)| pair.checksums_failed).sum(),
            set_aside: set_aside.collect(),
        }
    };
    Json(api.hot.feeds().map(feed).collect())
}

fn feed_state(report: &FeedReport) -> (HotFeedState, Option<String>) {
    let rest_error = report.rest_error.as_ref().map(|error| format!("REST fails: {error}"));
    match (&report.maintenance, &report.last_error) {
        _ if report.live => (HotFeedState::Live, rest_error),
        (Some(status), _) => {
            (HotFeedState::Maintenance, Some(format!("the venue reports {status}")))
        }
        (None, None) if report.connections == 0 => (HotFeedState::NotConnected, None),
        (None, error) => (HotFeedState::Down, error.clone()),
    }
}
