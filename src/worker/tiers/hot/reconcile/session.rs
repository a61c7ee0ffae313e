//! The protocol by which two regions compare their event logs.
//!
//! Both ends first exchange their ids, and report those that they lack to their ledgers. The initiator then locates the
//! trades that differ and resolves each conflict.

use super::conflict::{ConflictDescription, Resolution, is_same_trade};
use super::digest::{TradeDigest, split_range};
use crate::ingest::feed::Via;
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::{IdRange, Source, Trade, VenueId};
use crate::ingest::region_updates::Update;
use crate::storage::codec::{CodecError, decode, encode};
use crate::tiers::hot::catch_up::CatchUpCursor;
use crate::tiers::hot::{HotTier, POLL_INTERVAL};
use bytes::Bytes;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::net::Duplex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Trades that arrived more recently than this are not compared, because they may still be in flight or being fetched.
const MIN_TRADE_AGE: Duration = Duration::from_secs(10);
/// Pause between 1 MB reads of the event log, which limits the scan to half a core.
const READ_PAUSE: Duration = Duration::from_millis(25);
/// Maximum trades per message.
const TRADES_PER_MESSAGE_MAX: usize = 2_000;
/// Send rate limit, so that live trades have priority on the network.
const BYTES_PER_SECOND: f64 = 1_000_000.0;
/// Maximum differing subranges examined per round. The next comparison finds the rest.
const DIFFERING_RANGES_MAX: usize = 1_024;
/// How long to wait for the peer's next message. The peer may have to read an event log of the maximum size twice
/// before it sends anything.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long to wait for received trades to reach the disk.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// A message of the event log comparison protocol. Variants are encoded by index, so add new ones only at the end.
#[derive(Debug, Serialize, Deserialize)]
enum CompareMessage {
    /// The id range of each source that the sender's log should hold completely.
    Spans(Vec<(Source, IdRange)>),
    /// The ids that the sender's event log really has: one list for each id range that both sides agreed to compare.
    Found(Vec<Vec<IdRange>>),
    Trades(Vec<Trade>),
    /// Ends a sequence of `Trades` messages.
    End,
    /// Checksums as `(range index, subrange, sum)`. An empty list ends the search.
    Sums(Vec<(u16, IdRange, u64)>),
    /// The subranges whose checksums differ from the sender's own.
    Differ(Vec<(u16, IdRange)>),
}

#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    #[error("it is unreachable, or its program does not support comparisons")]
    Unreachable,
    #[error("cannot decode its message: {0}")]
    Unreadable(CodecError),
    #[error("it sent an unexpected message")]
    UnexpectedMessage,
    #[error("the event log here cannot be read")]
    Disk,
    #[error("the missing or corrected trades are not stored yet")]
    NotStored,
}

/// The running or final totals of one comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompareProgress {
    pub compared_trades: u64,
    pub received: u64,
    pub sent: u64,
    pub bytes: u64,
    pub conflicts: Vec<ConflictDescription>,
}

type Trades = BTreeMap<(Source, TradeId), Trade>;

pub struct CompareSession<'a> {
    hot: &'a HotTier,
    region: &'a RegionName,
    progress: &'a watch::Sender<CompareProgress>,
    outbound: Outbound<'a>,
    inbound: Inbound<'a>,
    compared_ranges: Vec<(Source, IdRange)>,
    digests: Vec<TradeDigest>,
    /// The last version of each trade that was stored more than once, by range index and id.
    duplicates: BTreeMap<(usize, TradeId), Trade>,
}

impl<'a> CompareSession<'a> {
    pub fn new(
        hot: &'a HotTier,
        region: &'a RegionName,
        duplex: Duplex,
        progress: &'a watch::Sender<CompareProgress>,
    ) -> Self {
        let outbound = Outbound { hot, region, progress, tx: duplex.tx };
        let inbound = Inbound { progress, rx: duplex.rx };
        let (compared_ranges, digests, duplicates) = Default::default();
        Self { hot, region, progress, outbound, inbound, compared_ranges, digests, duplicates }
    }

    /// Runs the comparison to its end. Exactly one side must be the initiator.
    pub async fn run(mut self, is_initiator: bool) -> Result<(), CompareError> {
        self.agree_on_ranges().await?;
        self.read_log().await?;
        let missing = self.report_missing().await?;
        if is_initiator {
            self.resolve_as_initiator().await?;
            self.hot.wait_for_repair(&missing).await
        } else {
            self.resolve_as_responder().await
        }
    }

    /// Exchanges id ranges with the peer, and keeps their intersection.
    async fn agree_on_ranges(&mut self) -> Result<(), CompareError> {
        let own = self
            .hot
            .id_ranges_to_compare(self.region, MIN_TRADE_AGE)
            .await
            .ok_or(CompareError::Disk)?;
        self.outbound.send(&CompareMessage::Spans(own.clone())).await?;
        let CompareMessage::Spans(theirs) = self.inbound.receive().await? else {
            return Err(CompareError::UnexpectedMessage);
        };
        let theirs: BTreeMap<Source, IdRange> = theirs.into_iter().collect();
        let common = own.into_iter().filter_map(|(source, own)| {
            let other = theirs.get(&source)?;
            let ids = IdRange { first: own.first.max(other.first), last: own.last.min(other.last) };
            (ids.first <= ids.last).then_some((source, ids))
        });
        self.compared_ranges = common.take(usize::from(u16::MAX)).collect();
        Ok(())
    }

    async fn read_log(&mut self) -> Result<(), CompareError> {
        self.digests = self.compared_ranges.iter().map(|_| TradeDigest::default()).collect();
        let mut log = LogScan::of(
            self.hot,
            &self.compared_ranges,
            self.compared_ranges.iter().map(span_ids).collect(),
        );
        while let Some(trades) = log.next().await? {
            for (index, trade) in &trades {
                self.digests[*index].add(trade);
            }
            self.progress.send_modify(|progress| progress.compared_trades += trades.len() as u64);
        }
        let compared = self.digests.iter().map(|digest| digest.ids().count()).sum();
        self.progress.send_modify(|progress| progress.compared_trades = compared);
        // If an id was stored more than once, its last version counts. The duplicate ids are known only after the first
        // scan, so read their trades in a second scan.
        let duplicates = self.digests.iter().map(|digest| digest.duplicates().clone()).collect();
        let mut log = LogScan::of(self.hot, &self.compared_ranges, duplicates);
        while let Some(trades) = log.next().await? {
            for (index, trade) in trades {
                if let Some(before) = self.duplicates.insert((index, trade.id), trade.clone()) {
                    self.digests[index].replace(&before, &trade);
                }
            }
        }
        Ok(())
    }

    /// Reports and returns the ids that only the other side has. Leaves in the checksums what both sides have.
    async fn report_missing(&mut self) -> Result<SourceIds, CompareError> {
        let found = self.digests.iter().map(|digest| digest.ids().ranges().collect());
        self.outbound.send(&CompareMessage::Found(found.collect())).await?;
        let CompareMessage::Found(theirs) = self.inbound.receive().await? else {
            return Err(CompareError::UnexpectedMessage);
        };
        if theirs.len() != self.compared_ranges.len() {
            return Err(CompareError::UnexpectedMessage);
        }
        let theirs: Vec<IdSet> = theirs.into_iter().map(IdSet::from).collect();
        let pairs = || self.digests.iter().map(TradeDigest::ids).zip(&theirs);
        let only_here: Vec<IdSet> = pairs().map(|(own, theirs)| own.without(theirs)).collect();
        let sources = self.compared_ranges.iter().map(|(source, _)| source.clone());
        let mut missing: SourceIds =
            sources.zip(pairs().map(|(own, theirs)| theirs.without(own))).collect();
        missing.retain(|_, ids| !ids.is_empty());
        self.progress.send_modify(|progress| {
            progress.received = missing.values().map(IdSet::count).sum();
            progress.sent = only_here.iter().map(IdSet::count).sum();
        });
        if !missing.is_empty() {
            self.hot.ledger.mark_not_received(&missing);
            self.hot.difference_found.notify_one();
        }
        let mut log = LogScan::of(self.hot, &self.compared_ranges, only_here);
        while let Some(trades) = log.next().await? {
            for (index, trade) in trades {
                let last_version = self.duplicates.get(&(index, trade.id));
                self.digests[index].remove(last_version.unwrap_or(&trade));
            }
        }
        Ok(missing)
    }

    /// As the initiator, locates the trades that differ and resolves each conflict.
    async fn resolve_as_initiator(&mut self) -> Result<(), CompareError> {
        let mut open: Vec<(u16, IdRange)> =
            (0..).zip(self.compared_ranges.iter().map(|(_, ids)| *ids)).collect();
        let mut differ: Vec<IdSet> = self.compared_ranges.iter().map(|_| IdSet::new()).collect();
        while !open.is_empty() {
            let sums = open.iter().map(|(index, part)| {
                (*index, *part, self.digests[usize::from(*index)].checksum(*part))
            });
            self.outbound.send(&CompareMessage::Sums(sums.collect())).await?;
            let CompareMessage::Differ(found) = self.inbound.receive().await? else {
                return Err(CompareError::UnexpectedMessage);
            };
            let requested: BTreeSet<(u16, IdRange)> = open.drain(..).collect();
            for (index, part) in found.into_iter().filter(|part| requested.contains(part)) {
                let parts = split_range(part);
                if parts.is_empty() {
                    differ[usize::from(index)].insert_range(part);
                }
                open.extend(parts.into_iter().map(|part| (index, part)));
            }
            open.truncate(DIFFERING_RANGES_MAX);
        }
        self.outbound.send(&CompareMessage::Sums(Vec::new())).await?;
        let own = self.read_trades(differ).await?;
        self.outbound.send_all_trades(own.values().cloned().collect()).await?;
        let theirs = self.inbound.receive_all_trades().await?;
        let (mut ours, mut for_them) = (Vec::new(), Vec::new());
        for (key, other) in theirs {
            let Some(own) = own.get(&key).filter(|own| !is_same_trade(own, &other)) else {
                continue;
            };
            let Resolution { winner, conflict } =
                self.hot.resolve_conflict(own.clone(), other.clone(), self.region).await;
            self.progress.send_modify(|progress| progress.conflicts.push(conflict));
            ours.extend(winner.clone().filter(|winner| winner != own));
            for_them.extend(winner.filter(|winner| *winner != other));
        }
        self.hot.correct(self.region, ours).await?;
        self.outbound.send_all_trades(for_them).await
    }

    async fn resolve_as_responder(&mut self) -> Result<(), CompareError> {
        loop {
            let CompareMessage::Sums(sums) = self.inbound.receive().await? else {
                return Err(CompareError::UnexpectedMessage);
            };
            if sums.is_empty() {
                break;
            }
            let differs = |(index, part, sum): &(u16, IdRange, u64)| {
                let digest = self.digests.get(usize::from(*index));
                digest.is_some_and(|digest| digest.checksum(*part) != *sum)
            };
            let differ = sums.into_iter().filter(differs).map(|(index, part, _)| (index, part));
            let differ = differ.collect();
            self.outbound.send(&CompareMessage::Differ(differ)).await?;
        }
        let theirs = self.inbound.receive_all_trades().await?;
        let wanted = self.compared_ranges.iter().map(|(source, ids)| {
            let of = (source.clone(), ids.first)..=(source.clone(), ids.last);
            theirs.range(of).map(|((_, id), _)| IdRange { first: *id, last: *id }).collect()
        });
        let own = self.read_trades(wanted.collect()).await?;
        let other = |(key, own): &(&(Source, TradeId), &Trade)| {
            theirs.get(*key).is_some_and(|theirs| !is_same_trade(own, theirs))
        };
        let differ = own.iter().filter(other).map(|(_, own)| own.clone()).collect();
        self.outbound.send_all_trades(differ).await?;
        let settled = self.inbound.receive_all_trades().await?;
        let known = settled.into_iter().filter(|(key, _)| own.contains_key(key));
        self.hot.correct(self.region, known.map(|(_, trade)| trade).collect()).await
    }

    /// Reads the wanted trades from the event log, keeping the last version of each id.
    async fn read_trades(&self, wanted: Vec<IdSet>) -> Result<Trades, CompareError> {
        let mut log = LogScan::of(self.hot, &self.compared_ranges, wanted);
        let mut found = Trades::new();
        while let Some(trades) = log.next().await? {
            found.extend(trades.into_iter().map(|(_, trade)| with_trade_key(trade)));
        }
        Ok(found)
    }
}

/// The sending half of a comparison.
struct Outbound<'a> {
    hot: &'a HotTier,
    region: &'a RegionName,
    progress: &'a watch::Sender<CompareProgress>,
    tx: mpsc::Sender<Bytes>,
}

impl Outbound<'_> {
    /// Sends one message, and returns its size in bytes.
    async fn send(&self, message: &CompareMessage) -> Result<usize, CompareError> {
        let bytes = encode(message);
        let count = bytes.len();
        self.hot.count_sent_bytes(self.region, count);
        self.progress.send_modify(|progress| progress.bytes += count as u64);
        self.tx.send(bytes).await.map_err(|_| CompareError::Unreachable)?;
        Ok(count)
    }

    async fn send_all_trades(&self, trades: Vec<Trade>) -> Result<(), CompareError> {
        for some in trades.chunks(TRADES_PER_MESSAGE_MAX) {
            let bytes = self.send(&CompareMessage::Trades(some.to_vec())).await?;
            tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)).await;
        }
        self.send(&CompareMessage::End).await.map(drop)
    }
}

/// The receiving half of a comparison.
struct Inbound<'a> {
    progress: &'a watch::Sender<CompareProgress>,
    rx: mpsc::Receiver<Bytes>,
}

impl Inbound<'_> {
    async fn receive(&mut self) -> Result<CompareMessage, CompareError> {
        let next = tokio::time::timeout(RECEIVE_TIMEOUT, self.rx.recv()).await;
        let bytes = next.ok().flatten().ok_or(CompareError::Unreachable)?;
        self.progress.send_modify(|progress| progress.bytes += bytes.len() as u64);
        decode(&bytes).map_err(CompareError::Unreadable)
    }

    async fn receive_all_trades(&mut self) -> Result<Trades, CompareError> {
        let mut all = Trades::new();
        loop {
            match self.receive().await? {
                CompareMessage::Trades(trades) => {
                    all.extend(trades.into_iter().map(with_trade_key))
                }
                CompareMessage::End => return Ok(all),
                _ => return Err(CompareError::UnexpectedMessage),
            }
        }
    }
}

fn with_trade_key(trade: Trade) -> ((Source, TradeId), Trade) {
    ((trade.source.clone(), trade.id), trade)
}

fn span_ids((_, ids): &(Source, IdRange)) -> IdSet {
    IdSet::span(ids.first, ids.last)
}

/// A scan of the event log for selected ids of each compared range.
struct LogScan<'a> {
    hot: &'a HotTier,
    indexes: BTreeMap<&'a Source, usize>,
    wanted: Vec<IdSet>,
    cursor: Option<CatchUpCursor>,
}

impl<'a> LogScan<'a> {
    fn of(hot: &'a HotTier, spans: &'a [(Source, IdRange)], wanted: Vec<IdSet>) -> Self {
        let first = |((source, _), wanted): (&(Source, IdRange), &IdSet)| {
            wanted.first().map(|first| (source.clone(), first))
        };
        let from: Vec<(Source, TradeId)> = spans.iter().zip(&wanted).filter_map(first).collect();
        let indexes = spans.iter().map(|(source, _)| source).zip(0..).collect();
        Self { hot, indexes, wanted, cursor: hot.catch_up_cursor(&from) }
    }

    /// Returns the next matching trades with their range indexes, or `None` at the end of the log.
    async fn next(&mut self) -> Result<Option<Vec<(usize, Trade)>>, CompareError> {
        while let Some(cursor) = self.cursor {
            let (trades, rest) = self.hot.read_at_cursor(cursor).await.ok_or(CompareError::Disk)?;
            self.cursor = rest;
            let wanted = trades.into_iter().filter_map(|trade| {
                let index = *self.indexes.get(&trade.source)?;
                self.wanted.get(index)?.contains(trade.id).then_some((index, trade))
            });
            let wanted: Vec<(usize, Trade)> = wanted.collect();
            tokio::time::sleep(READ_PAUSE).await;
            if !wanted.is_empty() {
                return Ok(Some(wanted));
            }
        }
        Ok(None)
    }
}

impl HotTier {
    /// Waits until the repair has stored the `missing` trades. Fails if it makes no progress.
    async fn wait_for_repair(&self, missing: &SourceIds) -> Result<(), CompareError> {
        let count = |(source, ids): (_, &IdSet)| ids.without(&self.ledger.received(source)).count();
        let (mut least, mut progress_at) = (u64::MAX, self.now());
        loop {
            match missing.iter().map(count).sum() {
                0 => return Ok(()),
                left if left < least => (least, progress_at) = (left, self.now()),
                _ if self.now() - progress_at > STORE_TIMEOUT => {
                    return Err(CompareError::NotStored);
                }
                _ => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stores trades that the event log had wrong, and waits until they are on disk.
    async fn correct(&self, region: &RegionName, trades: Vec<Trade>) -> Result<(), CompareError> {
        let mut of_venues: BTreeMap<VenueId, Vec<Trade>> = BTreeMap::new();
        for trade in trades {
            of_venues.entry(trade.source.venue).or_default().push(trade);
        }
        for (venue, trades) in of_venues {
            let last = trades.last().cloned();
            self.send_to_feed(venue, &Via::Region(region.clone()), Update::Corrected(trades)).await;
            if !self.wait_until_stored(last.as_ref(), STORE_TIMEOUT).await {
                return Err(CompareError::NotStored);
            }
        }
        Ok(())
    }
}
