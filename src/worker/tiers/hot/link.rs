//! The trade replication link with one other region for one venue. Both ends run the same protocol.

use super::HotTier;
use super::id_deltas::{IdDeltas, LastIds};
use super::message::{LinkMessage, LinkState};
use super::peer::PeerProgress;
use super::quotes;
use super::recent::RecentTrades;
use crate::ingest::feed::Via;
use crate::ingest::ids::IdSet;
use crate::ingest::model::{Source, VenueId};
use crate::ingest::region_updates::Update;
use crate::storage::codec;
use bytes::Bytes;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::lock;
use cryptorun_platform::net::Duplex;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::mpsc;

/// Time between announcements of new trade ids: about two reads of a venue's socket. They are batched because each
/// announcement wakes two processes.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(90);
/// The minimum time that the link sleeps while waiting to push a trade to the peer. In a busy market, new trades wake
/// the link earlier.
const MIN_PUSH_WAIT: Duration = Duration::from_millis(60);
/// How often to recheck state that rarely changes: network delays, feed health and residency.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A change of the push delay smaller than this does not trigger a new `State` message.
const PUSH_DELAY_TOLERANCE_MS: u32 = 50;
/// Maximum trades per message.
const TRADES_PER_MESSAGE_MAX: usize = 2_000;

/// Runs the link until either end closes it.
pub async fn run(hot: &HotTier, venue: VenueId, region: &RegionName, duplex: Duplex) {
    let Duplex { tx, rx } = duplex;
    let peer = Mutex::new(PeerProgress::default());
    tokio::select! {
        () = receive_updates(hot, venue, region, rx, &peer) => {}
        () = send_updates(hot, venue, region, &tx, &peer) => {}
    }
}

async fn receive_updates(
    hot: &HotTier,
    venue: VenueId,
    region: &RegionName,
    mut rx: mpsc::Receiver<Bytes>,
    peer: &Mutex<PeerProgress>,
) {
    let via = Via::Region(region.clone());
    while let Some(bytes) = rx.recv().await {
        match codec::decode(&bytes) {
            Ok(LinkMessage::State(state)) => lock(peer).reset(state, &hot.recent()),
            Ok(LinkMessage::Have(gained)) => {
                let gained = lock(peer).apply_announcement(gained);
                hot.on_announced(&gained);
            }
            Ok(LinkMessage::Trades(trades)) => {
                hot.send_to_feed(venue, &via, Update::Trades(trades)).await
            }
            Ok(LinkMessage::Complete { source, at_us }) => {
                hot.send_to_feed(venue, &via, Update::Complete { source, at_us }).await;
            }
            Ok(LinkMessage::Quotes(quotes)) => hot.record_peer_quotes(region, quotes),
            Err(error) => {
                let error = error.to_string();
                tracing::warn!(%region, error, "cannot decode a peer's message about trades");
                return;
            }
        }
    }
}

async fn send_updates(
    hot: &HotTier,
    venue: VenueId,
    region: &RegionName,
    tx: &mpsc::Sender<Bytes>,
    peer: &Mutex<PeerProgress>,
) {
    let mut changes = hot.changes(venue);
    let (mut own, mut polled_at) = (Announced::default(), None::<BootTime>);
    let mut subscriptions = hot.subscriptions.subscribe();
    let mut sent_quotes = (BootTime::default(), Vec::new());
    loop {
        let now = hot.now();
        let mut out = Vec::new();
        if polled_at.is_none_or(|at| now - at >= POLL_INTERVAL) {
            polled_at = Some(now);
            let state = hot.link_state_for(venue, region);
            out.extend(own.state_to_send(state, hot.recent().first()).map(LinkMessage::State));
        }
        let wait = {
            let recent = hot.recent();
            out.extend(own.ids_to_announce(&recent, now).map(LinkMessage::Have));
            // Check again which sources may be sent to the peer's region, because the data residency rules can change
            // between two polls.
            let mut allowed = BTreeMap::new();
            let mut may_share = |source: &Source| {
                *allowed.entry(source.clone()).or_insert_with(|| hot.may_share(source, region))
            };
            let mut peer = lock(peer);
            let mut due = peer.take_due(&recent, now);
            due.retain(|trade| may_share(&trade.source));
            out.extend(
                due.chunks(TRADES_PER_MESSAGE_MAX).map(|some| LinkMessage::Trades(some.to_vec())),
            );
            let complete = peer.take_new_watermarks(&recent).into_iter();
            let complete = complete.filter(|(source, _)| may_share(source));
            out.extend(complete.map(|(source, at_us)| LinkMessage::Complete { source, at_us }));
            let push = peer.next_due().map(|at| (at - now).max(MIN_PUSH_WAIT));
            let announce = own.next_due(&recent).map(|at| at - now);
            push.into_iter().chain(announce).fold(POLL_INTERVAL, Duration::min)
        };
        let peer_has_no_feed = lock(peer).has_no_feed();
        if peer_has_no_feed {
            let quotes = hot.quotes_for(venue, region);
            if sent_quotes.1 != quotes || now - sent_quotes.0 >= quotes::RESEND_INTERVAL {
                out.push(LinkMessage::Quotes(quotes.clone()));
                sent_quotes = (now, quotes);
            }
        }
        for message in out {
            let bytes = codec::encode(&message);
            hot.count_sent_bytes(region, bytes.len());
            if tx.send(bytes).await.is_err() {
                return;
            }
        }
        tokio::select! {
            change = changes.next(peer_has_no_feed) => if change.is_none() { return },
            // The peer pushes no trade of a source until it has a state that lists the source.
            Ok(()) = subscriptions.changed() => polled_at = None,
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// The state and trade ids that have been announced to the peer.
#[derive(Default)]
struct Announced {
    state: Option<LinkState>,
    last_ids: LastIds,
    /// The offset of the first trade not yet announced.
    next_offset: u64,
    announced_at: BootTime,
}

impl Announced {
    /// Returns the state to send, if the peer's copy is outdated or unannounced trades were evicted from memory.
    fn state_to_send(&mut self, (state, end): (LinkState, u64), first: u64) -> Option<LinkState> {
        let is_same = |known: &LinkState| {
            let sources = |state: &LinkState| -> Vec<Source> {
                state.sources.iter().map(|held| held.source.clone()).collect()
            };
            let (known_ms, now_ms) = (known.after_ms, state.after_ms);
            known_ms.abs_diff(now_ms) < PUSH_DELAY_TOLERANCE_MS
                && (known_ms == 0) == (now_ms == 0)
                && sources(known) == sources(&state)
        };
        if self.next_offset >= first && self.state.as_ref().is_some_and(is_same) {
            return None;
        }
        self.next_offset = end;
        self.last_ids = LastIds::of(&state);
        self.state = Some(state.clone());
        Some(state)
    }

    /// Returns the ids received since the last announcement, if an announcement is due.
    fn ids_to_announce(&mut self, recent: &RecentTrades, now: BootTime) -> Option<IdDeltas> {
        if self.next_due(recent).is_none_or(|due| due > now) {
            return None;
        }
        let sources = &self.state.as_ref()?.sources;
        let indexes: BTreeMap<&Source, u16> =
            sources.iter().map(|held| &held.source).zip(0..).collect();
        let mut gained: BTreeMap<u16, IdSet> = BTreeMap::new();
        for offset in self.next_offset..recent.end_offset() {
            let Some(received) = recent.get(offset) else { continue };
            if let Some(index) = indexes.get(&received.trade.source) {
                gained.entry(*index).or_default().insert(received.trade.id);
            }
        }
        (self.next_offset, self.announced_at) = (recent.end_offset(), now);
        let gained = Vec::from_iter(gained.into_iter().map(|(index, ids)| (index, ids.into())));
        (!gained.is_empty()).then(|| self.last_ids.encode(gained))
    }

    fn next_due(&self, recent: &RecentTrades) -> Option<BootTime> {
        (self.state.is_some() && self.next_offset < recent.end_offset())
            .then(|| self.announced_at + ANNOUNCE_EVERY)
    }
}
