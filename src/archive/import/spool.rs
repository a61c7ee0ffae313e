//! Regroups the rows of an import by table partition, across sources and files.
//!
//! The writer makes one file for each partition that a batch touches. Sending one pair after another would make one
//! for each pair and day, so rows wait in a temporary file, and leave it in the order of their partitions.
//!
//! Invariant: if two groups of one source overlap, all of the earlier one is sent before any of the later one. The
//! writer's decisions about overlapping files are therefore the same as if each file were sent by itself.

use super::batch::{self, Group};
use crate::import::candle_batch;
use crate::import::candle_batch::CandleGroup;
use crate::interval::Interval;
use crate::tables::external;
use crate::tables::trades::id_spans;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::marker::PhantomData;
use std::ops::{Range, RangeInclusive};
use tempfile::SpooledTempFile;

/// The spool is kept in memory up to this size.
const MEMORY_BYTES_MAX: usize = 16 << 20;
/// The spool is emptied when it reaches one of these limits.
const SPOOLED_BYTES_MAX: u64 = 1 << 30;
const PIECES_MAX: usize = 1_000_000;
/// The maximum number of partitions per batch. Live trades wait while their files are written.
const BATCH_PARTITIONS_MAX: usize = 200;
/// The maximum number of ranges of ids or times per batch, because the table's log entry lists each.
const BATCH_RANGES_MAX: usize = 10_000;

/// The rows of one source in a batch.
pub trait SpooledGroup: Sized {
    const ROWS_MAX: usize;
    const GROUPS_MAX: usize;

    /// Returns the name of which a batch has at most one group.
    fn series(&self) -> String;
    fn row_count(&self) -> usize;
    fn range_count(&self) -> usize;
    fn extent(&self) -> Extent;
    /// Splits the group, and returns each part with the start of its partition.
    fn split_by_partition(self) -> Vec<(Micros, Self)>;
    /// Returns whether `next`, which does not overlap this group, can be appended to it.
    fn accepts(&self, next: &Self) -> bool;
    fn append(&mut self, next: Self);
    fn encode(groups: Vec<Self>) -> Vec<u8>;
    fn decode(bytes: &[u8]) -> Option<Vec<Self>>;
}

/// The times of a group, and its trade ids if the venue issued them.
pub struct Extent {
    times_us: Range<Micros>,
    ids: Option<RangeInclusive<TradeId>>,
}

impl Extent {
    fn overlaps(&self, other: &Self) -> bool {
        match (&self.ids, &other.ids) {
            (Some(own), Some(other)) => own.start() <= other.end() && other.start() <= own.end(),
            _ => {
                self.times_us.start < other.times_us.end && other.times_us.start < self.times_us.end
            }
        }
    }
}

/// An encoded request body.
pub struct EncodedBatch {
    pub bytes: Vec<u8>,
    pub rows: usize,
}

pub struct Spool<G> {
    file: SpooledTempFile,
    bytes: u64,
    rows: usize,
    pieces: Vec<Piece>,
    partitions: BTreeSet<Micros>,
    series: BTreeMap<String, Series>,
    kind: PhantomData<G>,
}

struct Series {
    number: usize,
    /// The extent and the round of each spooled group.
    groups: Vec<(Extent, usize)>,
}

/// The part of a group that lies in one partition. Pieces are sent in the order of their fields.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Piece {
    /// A group is in a later round than every earlier group that it overlaps.
    round: usize,
    partition_us: Micros,
    series: usize,
    start_us: Micros,
    offset: u64,
    length: usize,
}

struct BatchBuilder<G> {
    groups: BTreeMap<usize, G>,
    rows: usize,
    ranges: usize,
    partitions: BTreeSet<Micros>,
}

impl<G> Default for Spool<G> {
    fn default() -> Self {
        Self {
            file: SpooledTempFile::new(MEMORY_BYTES_MAX),
            bytes: 0,
            rows: 0,
            pieces: Vec::new(),
            partitions: BTreeSet::new(),
            series: BTreeMap::new(),
            kind: PhantomData,
        }
    }
}

impl<G: SpooledGroup> Spool<G> {
    /// Adds a group, and passes batches to `send` if waiting for more rows is useless or impossible.
    pub fn add(
        &mut self,
        group: G,
        send: &mut dyn FnMut(EncodedBatch) -> io::Result<()>,
    ) -> io::Result<()> {
        let (name, extent, rows) = (group.series(), group.extent(), group.row_count());
        let is_batch = rows >= G::ROWS_MAX / 2 && group.range_count() <= BATCH_RANGES_MAX;
        let parts = group.split_by_partition();
        if is_batch && parts.len() == 1 && self.pieces.is_empty() {
            let bytes = G::encode(parts.into_iter().map(|(_, whole)| whole).collect());
            return send(EncodedBatch { bytes, rows });
        }
        let number = self.series.len();
        let series = self.series.entry(name).or_insert(Series { number, groups: Vec::new() });
        let overlapped = series.groups.iter().filter(|(earlier, _)| earlier.overlaps(&extent));
        let round = overlapped.map(|(_, round)| round + 1).max().unwrap_or(0);
        series.groups.push((extent, round));
        self.rows += rows;
        for (partition_us, part) in parts {
            let start_us = part.extent().times_us.start;
            let bytes = G::encode(vec![part]);
            self.file.write_all(&bytes)?;
            let (offset, length) = (self.bytes, bytes.len());
            self.pieces.push(Piece {
                round,
                partition_us,
                series: series.number,
                start_us,
                offset,
                length,
            });
            self.partitions.insert(partition_us);
            self.bytes += length as u64;
        }
        // Rows that fill half a batch per partition make large files anyway.
        let is_dense = self.rows >= self.partitions.len() * G::ROWS_MAX / 2;
        let is_full = self.bytes >= SPOOLED_BYTES_MAX || self.pieces.len() >= PIECES_MAX;
        if is_dense || is_full { self.drain(send) } else { Ok(()) }
    }

    /// Passes all rows to `send`, in batches.
    pub fn drain(
        &mut self,
        send: &mut dyn FnMut(EncodedBatch) -> io::Result<()>,
    ) -> io::Result<()> {
        let Self { mut file, mut pieces, .. } = std::mem::take(self);
        pieces.sort_unstable();
        let mut bytes = Vec::new();
        for round in pieces.chunk_by(|a, b| a.round == b.round) {
            let mut batch = BatchBuilder::<G>::new();
            for piece in round {
                bytes.resize(piece.length, 0);
                file.seek(SeekFrom::Start(piece.offset))?;
                file.read_exact(&mut bytes)?;
                let group = G::decode(&bytes)
                    .and_then(|mut it| it.pop())
                    .ok_or(io::ErrorKind::InvalidData)?;
                if !batch.has_room(piece, &group) {
                    send(std::mem::replace(&mut batch, BatchBuilder::new()).encode())?;
                }
                batch.add(piece, group);
            }
            send(batch.encode())?;
        }
        Ok(())
    }
}

impl<G: SpooledGroup> BatchBuilder<G> {
    fn new() -> Self {
        Self { groups: BTreeMap::new(), rows: 0, ranges: 0, partitions: BTreeSet::new() }
    }

    fn has_room(&self, piece: &Piece, group: &G) -> bool {
        let earlier = self.groups.get(&piece.series);
        self.groups.is_empty()
            || earlier.map_or(self.groups.len() < G::GROUPS_MAX, |it| it.accepts(group))
                && self.rows + group.row_count() <= G::ROWS_MAX
                && self.ranges + group.range_count() <= BATCH_RANGES_MAX
                && (self.partitions.len() < BATCH_PARTITIONS_MAX
                    || self.partitions.contains(&piece.partition_us))
    }

    fn add(&mut self, piece: &Piece, group: G) {
        self.rows += group.row_count();
        self.ranges += group.range_count();
        self.partitions.insert(piece.partition_us);
        match self.groups.get_mut(&piece.series) {
            Some(earlier) => earlier.append(group),
            None => drop(self.groups.insert(piece.series, group)),
        }
    }

    fn encode(self) -> EncodedBatch {
        EncodedBatch { bytes: G::encode(self.groups.into_values().collect()), rows: self.rows }
    }
}

impl SpooledGroup for Group {
    const ROWS_MAX: usize = batch::ROWS_MAX;
    /// With more groups, their headers could exceed the size of a batch.
    const GROUPS_MAX: usize = 10_000;

    fn series(&self) -> String {
        self.source()
    }

    fn row_count(&self) -> usize {
        self.trades.len()
    }

    fn range_count(&self) -> usize {
        match self.synthetic_id_ranges.is_empty() {
            true => id_spans(&self.trades.ids).count(),
            false => 1,
        }
    }

    /// Returns whole seconds, because the writer compares rows without ids by the second.
    fn extent(&self) -> Extent {
        let (ids, times) = (self.trades.ids(), || self.trades.times_us().iter());
        let second_of =
            |at_us: Option<&Micros>| at_us.map_or(Micros::ZERO, |it| it.floor(Micros::SECOND));
        let times_us = second_of(times().min())..second_of(times().max()) + Micros::SECOND;
        let edges = ids.first().zip(ids.last()).filter(|_| self.synthetic_id_ranges.is_empty());
        Extent { times_us, ids: edges.map(|(first, last)| *first..=*last) }
    }

    fn split_by_partition(self) -> Vec<(Micros, Self)> {
        let days = self.trades.split_by_period(Interval::Day.micros()).into_iter();
        days.filter_map(|(day_us, trades)| {
            Some((day_us, Self::of(&self.venue, &self.symbol, trades)?))
        })
        .collect()
    }

    fn accepts(&self, next: &Self) -> bool {
        match (self.synthetic_id_ranges.last(), next.synthetic_id_ranges.first()) {
            (Some(own), Some(next)) => own.last < next.first,
            (own, next) => own.is_none() && next.is_none(),
        }
    }

    fn append(&mut self, next: Self) {
        if let Some((own, next)) =
            self.synthetic_id_ranges.last_mut().zip(next.synthetic_id_ranges.last())
        {
            own.last = next.last;
        }
        self.trades.append(&next.trades);
    }

    fn encode(mut groups: Vec<Self>) -> Vec<u8> {
        // Around midnight, the order of ids may differ from the order of days.
        groups.iter_mut().for_each(|group| group.trades.sort_by_id());
        batch::encode(&groups)
    }

    fn decode(bytes: &[u8]) -> Option<Vec<Self>> {
        batch::decode(bytes).ok()
    }
}

/// Every row of a spooled group lies in one of its covers.
impl SpooledGroup for CandleGroup {
    const ROWS_MAX: usize = candle_batch::ROWS_MAX;
    const GROUPS_MAX: usize = candle_batch::GROUPS_MAX;

    fn series(&self) -> String {
        format!("{} {}", self.source(), self.interval)
    }

    fn row_count(&self) -> usize {
        self.rows.len()
    }

    fn range_count(&self) -> usize {
        self.covers.len()
    }

    fn extent(&self) -> Extent {
        let edges = self.covers.first().zip(self.covers.last());
        Extent {
            times_us: edges
                .map_or(Micros::ZERO..Micros::ZERO, |(first, last)| first.start..last.end),
            ids: None,
        }
    }

    fn split_by_partition(self) -> Vec<(Micros, Self)> {
        let Self { venue, symbol, interval, covers, rows } = self;
        let (mut parts, mut rows) = (Vec::<(Micros, Self)>::new(), rows.into_iter().peekable());
        for mut cover in covers {
            while !cover.is_empty() {
                let month_us = external::partition_start(cover.start);
                let next_month_us =
                    external::partition_start(month_us + 32 * Interval::Day.micros());
                // A week belongs to the month in which it begins.
                let end_us = cover.end.min(interval.ceil(next_month_us));
                let part = Self {
                    venue: venue.clone(),
                    symbol: symbol.clone(),
                    interval,
                    covers: Vec::from_iter(Some(cover.start..end_us)),
                    rows: std::iter::from_fn(|| rows.next_if(|it| it.open_us < end_us)).collect(),
                };
                match parts.last_mut() {
                    Some((month, earlier))
                        if *month == month_us && earlier.covers.len() < BATCH_RANGES_MAX =>
                    {
                        earlier.append(part)
                    }
                    _ => parts.push((month_us, part)),
                }
                cover.start = end_us;
            }
        }
        parts
    }

    fn accepts(&self, next: &Self) -> bool {
        self.extent().times_us.end <= next.extent().times_us.start
    }

    fn append(&mut self, next: Self) {
        for cover in next.covers {
            match self.covers.last_mut() {
                Some(last) if last.end == cover.start => last.end = cover.end,
                _ => self.covers.push(cover),
            }
        }
        self.rows.extend(next.rows);
    }

    fn encode(groups: Vec<Self>) -> Vec<u8> {
        candle_batch::encode(&groups)
    }

    fn decode(bytes: &[u8]) -> Option<Vec<Self>> {
        candle_batch::decode(bytes).ok()
    }
}
