//! The protocol by which two regions compare their event logs.
//!
//! Both ends first exchange their id ranges and missing trades. The initiator then locates the trades that differ and
//! resolves each conflict.

use super::conflict::{Conflict, Resolution, is_same};
use super::digest::{Digest, parts};
use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Source, Trade, VenueId};
use crate::ingest::region_updates::Update;
use crate::storage::codec::{decode, encode};
use crate::tiers::hot::Hot;
use crate::tiers::hot::catch_up::CatchUpCursor;
use bytes::Bytes;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::net::Duplex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Newer trades are not compared, because they may still be in flight or being fetched.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// Pause between 1 MB reads of the event log, which limits the scan to half a core.
const READ_EVERY: Duration = Duration::from_millis(25);
/// Maximum trades per message.
const TRADES_MAX: usize = 2_000;
/// Send rate limit, so that live trades have priority on the network.
const BYTES_PER_SECOND: f64 = 1_000_000.0;
/// Maximum differing subranges examined per round. The next comparison finds the rest.
const DIFFERING_MAX: usize = 1_024;
/// Must allow the peer to read an event log of the maximum size twice before it sends anything.
const WORD_WITHIN: Duration = Duration::from_secs(30 * 60);
/// How long to wait for received trades to reach the disk.
const STORED_WITHIN: Duration = Duration::from_secs(30);

/// Variants are sent by index, so add new ones only at the end.
#[derive(Debug, Serialize, Deserialize)]
enum CompareMessage {
    /// The id range of each source that the sender's log should hold completely.
    Spans(Vec<(Source, IdRange)>),
    /// The ids actually in the sender's log, by index of the common range.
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
    Gone,
    #[error("cannot decode its message: {0}")]
    Unreadable(String),
    #[error("it sent an unexpected message")]
    OutOfTurn,
    #[error("the event log here cannot be read")]
    Disk,
    #[error("the received trades are not stored yet")]
    NotStored,
}

/// The running or final totals of one comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompareProgress {
    pub compared: u64,
    pub received: u64,
    pub sent: u64,
    pub bytes: u64,
    pub conflicts: Vec<Conflict>,
}

type Trades = BTreeMap<(Source, u64), Trade>;

pub struct CompareSession<'a> {
    hot: &'a Hot,
    region: &'a RegionName,
    tally: &'a watch::Sender<CompareProgress>,
    says: Outbound<'a>,
    hears: Inbound<'a>,
    spans: Vec<(Source, IdRange)>,
    digests: Vec<Digest>,
    /// The last version of each trade that was stored more than once, by range index and id.
    again: BTreeMap<(usize, u64), Trade>,
}

impl<'a> CompareSession<'a> {
    pub fn new(
        hot: &'a Hot,
        region: &'a RegionName,
        duplex: Duplex,
        tally: &'a watch::Sender<CompareProgress>,
    ) -> Self {
        Self {
            hot,
            region,
            tally,
            says: Outbound { hot, region, tally, tx: duplex.tx },
            hears: Inbound { tally, rx: duplex.rx },
            spans: Vec::new(),
            digests: Vec::new(),
            again: BTreeMap::new(),
        }
    }

    /// Runs the comparison to its end. Exactly one side must be the initiator.
    pub async fn run(mut self, asks: bool) -> Result<(), CompareError> {
        self.agree().await?;
        self.read_log().await?;
        self.fill_up().await?;
        if asks { self.ask().await } else { self.answer().await }
    }

    /// Exchanges id ranges with the peer, and keeps their intersection.
    async fn agree(&mut self) -> Result<(), CompareError> {
        let own = self.hot.spans_for(self.region, SETTLED_AFTER).await.ok_or(CompareError::Disk)?;
        self.says.word(&CompareMessage::Spans(own.clone())).await?;
        let CompareMessage::Spans(theirs) = self.hears.word().await? else {
            return Err(CompareError::OutOfTurn);
        };
        let theirs: BTreeMap<Source, IdRange> = theirs.into_iter().collect();
        let common = own.into_iter().filter_map(|(source, own)| {
            let other = theirs.get(&source)?;
            let ids = IdRange { first: own.first.max(other.first), last: own.last.min(other.last) };
            (ids.first <= ids.last).then_some((source, ids))
        });
        self.spans = common.take(usize::from(u16::MAX)).collect();
        Ok(())
    }

    async fn read_log(&mut self) -> Result<(), CompareError> {
        self.digests = self.spans.iter().map(|_| Digest::default()).collect();
        let mut log = Reading::of(self.hot, &self.spans, self.spans.iter().map(whole).collect());
        while let Some(trades) = log.next().await? {
            for (place, trade) in &trades {
                self.digests[*place].take(trade);
            }
            self.tally.send_modify(|tally| tally.compared += trades.len() as u64);
        }
        let compared = self.digests.iter().map(|digest| digest.ids().count()).sum();
        self.tally.send_modify(|tally| tally.compared = compared);
        // The last version of a duplicate id counts. Duplicates are known only now, so read them in a second scan.
        let again = self.digests.iter().map(|digest| digest.again().clone()).collect();
        let mut log = Reading::of(self.hot, &self.spans, again);
        while let Some(trades) = log.next().await? {
            for (place, trade) in trades {
                if let Some(before) = self.again.insert((place, trade.id), trade.clone()) {
                    self.digests[place].replace(&before, &trade);
                }
            }
        }
        Ok(())
    }

    /// Exchanges the trades that only one side has.
    async fn fill_up(&mut self) -> Result<(), CompareError> {
        let found = self.digests.iter().map(|digest| digest.ids().ranges().collect());
        self.says.word(&CompareMessage::Found(found.collect())).await?;
        let CompareMessage::Found(theirs) = self.hears.word().await? else {
            return Err(CompareError::OutOfTurn);
        };
        if theirs.len() != self.spans.len() {
            return Err(CompareError::OutOfTurn);
        }
        let theirs: Vec<IdSet> = theirs.into_iter().map(IdSet::from).collect();
        let pairs = || self.digests.iter().map(Digest::ids).zip(&theirs);
        let owed = pairs().map(|(own, theirs)| own.without(theirs)).collect();
        let lacks: Vec<IdSet> = pairs().map(|(own, theirs)| theirs.without(own)).collect();
        let stored_again: Vec<IdSet> =
            self.digests.iter().map(|digest| digest.again().clone()).collect();
        let Self { hot, region, tally, says, hears, spans, digests, again } = self;
        let sending = async {
            let mut log = Reading::of(hot, spans, owed);
            while let Some(trades) = log.next().await? {
                let counts =
                    |(place, trade): (usize, Trade)| match stored_again[place].contains(trade.id) {
                        true => again.remove(&(place, trade.id)),
                        false => Some(trade),
                    };
                let trades: Vec<Trade> = trades.into_iter().filter_map(counts).collect();
                tally.send_modify(|tally| tally.sent += trades.len() as u64);
                says.trades(trades).await?;
            }
            says.word(&CompareMessage::End).await
        };
        let receiving = async {
            while let Some(mut trades) = hears.trades().await? {
                trades.retain(|trade| {
                    let place = spans.iter().position(|(source, _)| *source == trade.source);
                    let place = place.filter(|place| lacks[*place].contains(trade.id));
                    place.is_some_and(|place| {
                        digests[place].take(trade);
                        true
                    })
                });
                tally.send_modify(|tally| tally.received += trades.len() as u64);
                hot.repair(region, trades).await?;
            }
            Ok(())
        };
        tokio::try_join!(sending, receiving).map(|_| ())
    }

    /// As the initiator, locates the trades that differ and resolves each conflict.
    async fn ask(&mut self) -> Result<(), CompareError> {
        let mut open: Vec<(u16, IdRange)> =
            (0..).zip(self.spans.iter().map(|(_, ids)| *ids)).collect();
        let mut differ: Vec<IdSet> = self.spans.iter().map(|_| IdSet::new()).collect();
        while !open.is_empty() {
            let sums = open
                .iter()
                .map(|(place, part)| (*place, *part, self.digests[usize::from(*place)].sum(*part)));
            self.says.word(&CompareMessage::Sums(sums.collect())).await?;
            let CompareMessage::Differ(found) = self.hears.word().await? else {
                return Err(CompareError::OutOfTurn);
            };
            let asked: BTreeSet<(u16, IdRange)> = open.drain(..).collect();
            for (place, part) in found.into_iter().filter(|part| asked.contains(part)) {
                let parts = parts(part);
                if parts.is_empty() {
                    differ[usize::from(place)].insert_range(part);
                }
                open.extend(parts.into_iter().map(|part| (place, part)));
            }
            open.truncate(DIFFERING_MAX);
        }
        self.says.word(&CompareMessage::Sums(Vec::new())).await?;
        let own = self.trades(differ).await?;
        self.says.all(own.values().cloned().collect()).await?;
        let theirs = self.hears.all().await?;
        let mut ours = Vec::new();
        let mut for_them = Vec::new();
        for (key, other) in theirs {
            let Some(own) = own.get(&key).filter(|own| !is_same(own, &other)) else { continue };
            let Resolution { leads, conflict } =
                self.hot.settle(own.clone(), other.clone(), self.region).await;
            self.tally.send_modify(|tally| tally.conflicts.push(conflict));
            ours.extend(leads.clone().filter(|leads| leads != own));
            for_them.extend(leads.filter(|leads| *leads != other));
        }
        self.hot.repair(self.region, ours).await?;
        self.says.all(for_them).await
    }

    async fn answer(&mut self) -> Result<(), CompareError> {
        loop {
            let CompareMessage::Sums(sums) = self.hears.word().await? else {
                return Err(CompareError::OutOfTurn);
            };
            if sums.is_empty() {
                break;
            }
            let differs = |(place, part, sum): &(u16, IdRange, u64)| {
                let digest = self.digests.get(usize::from(*place));
                digest.is_some_and(|digest| digest.sum(*part) != *sum)
            };
            let differ = sums.into_iter().filter(differs).map(|(place, part, _)| (place, part));
            let differ = differ.collect();
            self.says.word(&CompareMessage::Differ(differ)).await?;
        }
        let theirs = self.hears.all().await?;
        let wanted = self.spans.iter().map(|(source, ids)| {
            let of = (source.clone(), ids.first)..=(source.clone(), ids.last);
            let mut wanted = IdSet::new();
            for ((_, id), _) in theirs.range(of) {
                wanted.insert(*id);
            }
            wanted
        });
        let own = self.trades(wanted.collect()).await?;
        let other = |(key, own): &(&(Source, u64), &Trade)| {
            theirs.get(*key).is_some_and(|theirs| !is_same(own, theirs))
        };
        let differ = own.iter().filter(other).map(|(_, own)| own.clone()).collect();
        self.says.all(differ).await?;
        let settled = self.hears.all().await?;
        let known = settled.into_iter().filter(|(key, _)| own.contains_key(key));
        self.hot.repair(self.region, known.map(|(_, trade)| trade).collect()).await
    }

    /// Reads the wanted trades from the event log, keeping the last version of each id.
    async fn trades(&self, wanted: Vec<IdSet>) -> Result<Trades, CompareError> {
        let mut log = Reading::of(self.hot, &self.spans, wanted);
        let mut found = Trades::new();
        while let Some(trades) = log.next().await? {
            found.extend(trades.into_iter().map(|(_, trade)| keyed(trade)));
        }
        Ok(found)
    }
}

/// The sending half of a comparison.
struct Outbound<'a> {
    hot: &'a Hot,
    region: &'a RegionName,
    tally: &'a watch::Sender<CompareProgress>,
    tx: mpsc::Sender<Bytes>,
}

impl Outbound<'_> {
    /// Sends one message, and returns its size in bytes.
    async fn word(&self, word: &CompareMessage) -> Result<usize, CompareError> {
        let bytes = encode(word);
        let count = bytes.len();
        self.hot.sent(self.region, count);
        self.tally.send_modify(|tally| tally.bytes += count as u64);
        self.tx.send(bytes).await.map_err(|_| CompareError::Gone)?;
        Ok(count)
    }

    async fn trades(&self, trades: Vec<Trade>) -> Result<(), CompareError> {
        for some in trades.chunks(TRADES_MAX) {
            let bytes = self.word(&CompareMessage::Trades(some.to_vec())).await?;
            tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)).await;
        }
        Ok(())
    }

    async fn all(&self, trades: Vec<Trade>) -> Result<(), CompareError> {
        self.trades(trades).await?;
        self.word(&CompareMessage::End).await.map(drop)
    }
}

/// The receiving half of a comparison.
struct Inbound<'a> {
    tally: &'a watch::Sender<CompareProgress>,
    rx: mpsc::Receiver<Bytes>,
}

impl Inbound<'_> {
    async fn word(&mut self) -> Result<CompareMessage, CompareError> {
        let next = tokio::time::timeout(WORD_WITHIN, self.rx.recv()).await;
        let bytes = next.ok().flatten().ok_or(CompareError::Gone)?;
        self.tally.send_modify(|tally| tally.bytes += bytes.len() as u64);
        decode(&bytes).map_err(CompareError::Unreadable)
    }

    /// Receives the next batch of trades, or `None` at the end of the sequence.
    async fn trades(&mut self) -> Result<Option<Vec<Trade>>, CompareError> {
        match self.word().await? {
            CompareMessage::Trades(trades) => Ok(Some(trades)),
            CompareMessage::End => Ok(None),
            _ => Err(CompareError::OutOfTurn),
        }
    }

    async fn all(&mut self) -> Result<Trades, CompareError> {
        let mut all = Trades::new();
        while let Some(trades) = self.trades().await? {
            all.extend(trades.into_iter().map(keyed));
        }
        Ok(all)
    }
}

fn keyed(trade: Trade) -> ((Source, u64), Trade) {
    ((trade.source.clone(), trade.id), trade)
}

fn whole((_, ids): &(Source, IdRange)) -> IdSet {
    IdSet::span(ids.first, ids.last)
}

/// A scan of the event log for selected ids of each compared range.
struct Reading<'a> {
    hot: &'a Hot,
    places: BTreeMap<&'a Source, usize>,
    wanted: Vec<IdSet>,
    rest: Option<CatchUpCursor>,
}

impl<'a> Reading<'a> {
    fn of(hot: &'a Hot, spans: &'a [(Source, IdRange)], wanted: Vec<IdSet>) -> Self {
        let first = |((source, _), wanted): (&(Source, IdRange), &IdSet)| {
            wanted.first().map(|first| (source.clone(), first))
        };
        let from: Vec<(Source, u64)> = spans.iter().zip(&wanted).filter_map(first).collect();
        let places = spans.iter().map(|(source, _)| source).zip(0..).collect();
        Self { hot, places, wanted, rest: hot.catch_up_cursor(&from) }
    }

    /// Returns the next matching trades with their range indexes, or `None` at the end of the log.
    async fn next(&mut self) -> Result<Option<Vec<(usize, Trade)>>, CompareError> {
        while let Some(through) = self.rest {
            let (trades, rest) = self.hot.pass(through).await.ok_or(CompareError::Disk)?;
            self.rest = rest;
            let wanted = trades.into_iter().filter_map(|trade| {
                let place = *self.places.get(&trade.source)?;
                self.wanted.get(place)?.contains(trade.id).then_some((place, trade))
            });
            let wanted: Vec<(usize, Trade)> = wanted.collect();
            tokio::time::sleep(READ_EVERY).await;
            if !wanted.is_empty() {
                return Ok(Some(wanted));
            }
        }
        Ok(None)
    }
}

impl Hot {
    /// Stores trades that the event log lacked or had wrong, and waits until they are on disk.
    async fn repair(&self, region: &RegionName, trades: Vec<Trade>) -> Result<(), CompareError> {
        let mut of_venues: BTreeMap<VenueId, Vec<Trade>> = BTreeMap::new();
        for trade in trades {
            of_venues.entry(trade.source.venue).or_default().push(trade);
        }
        for (venue, trades) in of_venues {
            let last = trades.last().cloned();
            self.told(venue, region, Update::Repaired(trades)).await;
            if !self.has(last.as_ref(), STORED_WITHIN).await {
                return Err(CompareError::NotStored);
            }
        }
        Ok(())
    }
}
