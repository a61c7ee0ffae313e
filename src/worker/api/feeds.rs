//! `GET /v1/hot/feeds`: the state of each venue's connections and pairs.

use super::{ApiCall, WorkerApi};
use crate::ingest::feed::{FeedReport, SymbolReport};
use crate::ingest::funding::FundingVenue;
use crate::ingest::model::{Source, Symbol, VenueId};
use crate::tiers::cold::funding_buffer::PollStatus;
use crate::tiers::handle::ScopeData;
use axum::Json;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{HotFeed, HotFeedState, SetAsidePair};
use cryptorun_platform::lock;
use cryptorun_platform::net::Peer;
use std::collections::BTreeMap;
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
    Json(api.hot.feeds().map(feed).chain(funding_feeds(&api, &peer)).collect())
}

/// Describes the funding venues that this worker polls for the scopes that the caller may read.
fn funding_feeds(api: &WorkerApi, peer: &Peer) -> Vec<HotFeed> {
    let mut polls = BTreeMap::new();
    for (id, handle) in api.handles.iter() {
        if let ScopeData::Tables(replica) = &handle.rows
            && api.scope_for_rows(peer, Some(&id.to_string()), None).is_ok()
        {
            polls.extend(lock(&replica.cold.funding.polls).clone());
        }
    }
    let feed = |(venue, poll): (FundingVenue, PollStatus)| HotFeed {
        region: api.region.clone(),
        venue: venue.spec().name.to_owned(),
        state: if poll.has_answered { HotFeedState::Live } else { HotFeedState::Down },
        why: poll.problem,
        pairs: poll.contracts,
        connections: 0,
        rest_paused: Millis::ZERO,
        rest_limit: None,
        proven_in_bulk: 0,
        ticker_problem: None,
        unreadable_frames: 0,
        checksums_passed: 0,
        checksums_failed: 0,
        set_aside: Vec::new(),
    };
    polls.into_iter().map(feed).collect()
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
