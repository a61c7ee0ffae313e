//! The conversation in which two regions compare what their event logs have. Both ends say the same by turns; where
//! trades differ, the one that began asks and settles.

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

/// Trades that came later are on their way, or are being asked for.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// Between two reads of the log, of a megabyte each: half of a core at most.
const READ_EVERY: Duration = Duration::from_millis(25);
/// In one message.
const TRADES_MAX: usize = 2_000;
/// Live trades come first on the way.
const BYTES_PER_SECOND: f64 = 1_000_000.0;
/// Parts that differ, looked at in one comparison; the next one finds the others.
const DIFFERING_MAX: usize = 1_024;
/// An event log of the largest size is read twice before the other end has anything to say.
const WORD_WITHIN: Duration = Duration::from_secs(30 * 60);
/// Until what was brought is on the disk.
const STORED_WITHIN: Duration = Duration::from_secs(30);

/// Variants are only ever added at the end: their numbers are sent.
#[derive(Debug, Serialize, Deserialize)]
enum CompareMessage {
    /// Which ids of each source are all in the log, as far as they exist.
    Spans(Vec<(Source, IdRange)>),
    /// Those that are, by the place of the span that both have.
    Found(Vec<Vec<IdRange>>),
    Trades(Vec<Trade>),
    /// There are no more of these trades.
    End,
    /// What parts of spans sum to; none is the end of the questions.
    Sums(Vec<(u16, IdRange, u64)>),
    /// Those that sum to something else here.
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

/// How far a comparison is, or how it ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompareProgress {
    pub compared: u64,
    pub received: u64,
    pub sent: u64,
    pub bytes: u64,
    pub conflicts: Vec<Conflict>,
}

/// Trades by source and id.
type Trades = BTreeMap<(Source, u64), Trade>;

pub struct CompareSession<'a> {
    hot: &'a Hot,
    region: &'a RegionName,
    tally: &'a watch::Sender<CompareProgress>,
    says: Outbound<'a>,
    hears: Inbound<'a>,
    spans: Vec<(Source, IdRange)>,
    digests: Vec<Digest>,
    /// Of trades that were stored more than once the last, by the place of their span and id.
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

    /// `asks`: this end began.
    pub async fn run(mut self, asks: bool) -> Result<(), CompareError> {
        self.agree().await?;
        self.read_log().await?;
        self.fill_up().await?;
        if asks { self.ask().await } else { self.answer().await }
    }

    /// Both compare what both should have.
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
        // Of trades with one id the last counts. Which those are is only known now.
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

    /// Each gets what it lacks and the other has.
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

    /// Finds trades that are not the same, and settles each.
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

    /// Trades of the log as they stand now: of those with one id the last.
    async fn trades(&self, wanted: Vec<IdSet>) -> Result<Trades, CompareError> {
        let mut log = Reading::of(self.hot, &self.spans, wanted);
        let mut found = Trades::new();
        while let Some(trades) = log.next().await? {
            found.extend(trades.into_iter().map(|(_, trade)| keyed(trade)));
        }
        Ok(found)
    }
}

/// This end's words.
struct Outbound<'a> {
    hot: &'a Hot,
    region: &'a RegionName,
    tally: &'a watch::Sender<CompareProgress>,
    tx: mpsc::Sender<Bytes>,
}

impl Outbound<'_> {
    /// How many bytes it was.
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

/// The other end's.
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

    /// None at their end.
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

/// A way through the event log for some ids of each span.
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

    /// Some of them, with the places of their spans; none at the end.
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
    /// Stores what the event log was found to lack. On return it is on the disk.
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
