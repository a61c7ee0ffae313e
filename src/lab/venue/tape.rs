//! A recording of book frames, played in a loop instead of the generated book.
//!
//! Each line is a JSON object `{"recv_ns": …, "frame": …}`, with the frame as a string or an object. Numbers that have
//! lost their trailing zeros are read at the pair's precision. The whole recording is verified when it is loaded, and
//! rejected with a line number if a checksum fails, because every subscriber would otherwise resubscribe forever.

use super::book::{BookLevels, PriceAndQuantity, SimulatedBook, checksum};
use super::pair::{PAIRS, Pair, parse_fixed};
use serde::Deserialize;
use serde_json::value::RawValue;

/// The depths that Kraken's book channel offers.
pub const DEPTHS: [usize; 5] = [10, 25, 100, 500, 1_000];

/// The pause after the last frame, before the recording starts again.
const LOOP_GAP_NS: u64 = 500_000_000;
/// Longer pauses in the recording are shortened to this.
const PAUSE_NS_MAX: u64 = 5_000_000_000;

/// The recorded book frames of one pair.
#[derive(Debug)]
pub struct BookRecording {
    pub depth: usize,
    frames: Vec<Frame>,
    next: usize,
}

#[derive(Debug)]
struct Frame {
    delay_ns: u64,
    snapshot: bool,
    levels: BookLevels,
}

/// The effect of one recorded frame on the book.
pub enum ReplayedFrame {
    /// The recorded changes, in their recorded order.
    Changes(BookLevels),
    /// A snapshot replaced the book.
    Replaced,
}

impl BookRecording {
    /// Returns the time until the next frame is due.
    pub fn pause_ns(&self) -> u64 {
        self.frames[self.next].delay_ns
    }

    pub fn step(&mut self, book: &mut SimulatedBook) -> ReplayedFrame {
        let frame = &self.frames[self.next];
        self.next = (self.next + 1) % self.frames.len();
        if frame.snapshot {
            book.truncate(0);
            book.apply(&frame.levels);
            return ReplayedFrame::Replaced;
        }
        book.apply(&frame.levels);
        book.truncate(self.depth);
        ReplayedFrame::Changes(frame.levels.clone())
    }

    /// Returns the first snapshot's mid price in ticks, which keeps the generated trades near the recorded book.
    pub fn mid(&self) -> i64 {
        let first = &self.frames[0].levels;
        match (first.bids.first(), first.asks.first()) {
            (Some((bid, _)), Some((ask, _))) => (bid + ask) / 2,
            (Some((price, _)), None) | (None, Some((price, _))) => *price,
            (None, None) => 0,
        }
    }
}

#[derive(Deserialize)]
struct Line<'a> {
    recv_ns: u64,
    #[serde(borrow)]
    frame: &'a RawValue,
}

#[derive(Deserialize)]
struct WireFrame<'a> {
    channel: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct WireBook<'a> {
    symbol: String,
    #[serde(borrow, default)]
    bids: Vec<WireLevel<'a>>,
    #[serde(borrow, default)]
    asks: Vec<WireLevel<'a>>,
    checksum: Option<u32>,
}

#[derive(Deserialize)]
struct WireLevel<'a> {
    #[serde(borrow)]
    price: &'a RawValue,
    #[serde(borrow)]
    qty: &'a RawValue,
}

/// A line number, counted from 1, and the error in that line.
pub type BadLine = (usize, String);

/// The problem in one line of a recording, which is only shown to the user.
type LineError = Box<dyn std::error::Error>;

/// Parses a recording. Returns one entry per pair, which is `None` if the recording has no frames for it.
pub fn load(text: &str) -> Result<Vec<Option<BookRecording>>, BadLine> {
    let mut readers: Vec<Reader> = PAIRS.iter().map(Reader::new).collect();
    for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        read_line(line, &mut readers).map_err(|error| (index + 1, error.to_string()))?;
    }
    let tapes: Vec<_> = readers.into_iter().map(Reader::finish).collect();
    if tapes.iter().all(Option::is_none) {
        let known: Vec<_> = PAIRS.iter().map(|pair| pair.symbol).collect();
        return Err((1, format!("no book frame of {} in the whole file", known.join(" or "))));
    }
    Ok(tapes)
}

fn read_line(line: &str, readers: &mut [Reader]) -> Result<(), LineError> {
    let line: Line = serde_json::from_str(line)
        .map_err(|error| format!("not {{\"recv_ns\":…,\"frame\":…}}: {error}"))?;
    let unquoted: String;
    let frame = if line.frame.get().starts_with('"') {
        unquoted = serde_json::from_str(line.frame.get())?;
        unquoted.as_str()
    } else {
        line.frame.get()
    };
    let frame: WireFrame =
        serde_json::from_str(frame).map_err(|error| format!("frame is not an object: {error}"))?;
    let (Some("book"), Some(data)) = (frame.channel.as_deref(), frame.data) else { return Ok(()) };
    let snapshot = frame.kind.as_deref() == Some("snapshot");
    let books: Vec<WireBook> = serde_json::from_str(data.get())
        .map_err(|error| format!("book data is not as Kraken sends it: {error}"))?;
    for book in &books {
        let Some(pair) = PAIRS.iter().position(|pair| pair.symbol == book.symbol) else { continue };
        readers[pair].read(line.recv_ns, snapshot, book)?;
    }
    Ok(())
}

struct Reader {
    pair: &'static Pair,
    depth: usize,
    book: SimulatedBook,
    last_ns: Option<u64>,
    frames: Vec<Frame>,
}

impl Reader {
    fn new(pair: &'static Pair) -> Self {
        Self { pair, depth: 0, book: SimulatedBook::default(), last_ns: None, frames: Vec::new() }
    }

    fn read(&mut self, recv_ns: u64, snapshot: bool, book: &WireBook) -> Result<(), LineError> {
        if self.frames.is_empty() && !snapshot {
            return Err(
                format!("{} begins with an update; it must be a snapshot", book.symbol).into()
            );
        }
        let levels = BookLevels { bids: self.levels(&book.bids)?, asks: self.levels(&book.asks)? };
        if snapshot {
            let size = levels.bids.len().max(levels.asks.len());
            let depth = DEPTHS.into_iter().find(|depth| *depth >= size);
            let depth = depth.ok_or_else(|| format!("a snapshot of {size} levels"))?;
            if self.depth != 0 && depth != self.depth {
                return Err(format!("depth changes from {} to {depth}", self.depth).into());
            }
            self.depth = depth;
            self.book = SimulatedBook::default();
        }
        self.book.apply(&levels);
        self.book.truncate(self.depth);
        self.book.take_changes();
        let found = checksum(&self.book.top_levels(10));
        if let Some(sent) = book.checksum.filter(|sent| *sent != found) {
            return Err(
                format!("checksum {sent} is sent, {found} is found: a frame is missing").into()
            );
        }
        let since = recv_ns.saturating_sub(self.last_ns.unwrap_or(recv_ns));
        let delay_ns = if self.frames.is_empty() { LOOP_GAP_NS } else { since.min(PAUSE_NS_MAX) };
        self.last_ns = Some(recv_ns);
        self.frames.push(Frame { delay_ns, snapshot, levels });
        Ok(())
    }

    fn levels(&self, levels: &[WireLevel]) -> Result<Vec<PriceAndQuantity>, LineError> {
        let Pair { price_decimals, qty_decimals, .. } = *self.pair;
        let number = |raw: &RawValue, decimals| {
            parse_fixed(raw.get(), decimals)
                .ok_or_else(|| format!("{} does not fit {decimals} decimals", raw.get()))
        };
        let level =
            |it: &WireLevel| Ok((number(it.price, price_decimals)?, number(it.qty, qty_decimals)?));
        levels.iter().map(level).collect()
    }

    fn finish(self) -> Option<BookRecording> {
        let Self { depth, frames, .. } = self;
        (!frames.is_empty()).then_some(BookRecording { depth, frames, next: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SNAPSHOT: &str = r#"{"channel":"book","type":"snapshot","data":[{"symbol":"BTC/USD","bids":[{"price":100.0,"qty":1.0}],"asks":[{"price":100.5,"qty":2.00000000}]}]}"#;

    #[test]
    fn frames_are_read_as_text_or_object_and_play_in_a_loop() {
        let update = r#"{"channel":"book","type":"update","data":[{"symbol":"BTC/USD","bids":[{"price":100.1,"qty":5e-05}],"asks":[]}]}"#;
        let text = format!(
            "{{\"recv_ns\":10,\"frame\":{SNAPSHOT}}}\n\n{{\"recv_ns\":40,\"frame\":{}}}\n",
            serde_json::Value::from(update)
        );
        let mut tapes = load(&text).unwrap();
        assert!(tapes[1].is_none());
        let tape = tapes[0].as_mut().unwrap();
        assert_eq!((tape.depth, tape.mid()), (10, 1_002));
        let mut book = SimulatedBook::default();
        for _ in 0..2 {
            assert!(matches!(tape.step(&mut book), ReplayedFrame::Replaced));
            assert_eq!(tape.pause_ns(), 30);
            assert!(matches!(tape.step(&mut book), ReplayedFrame::Changes(_)));
            assert_eq!(book.top_levels(10).bids, [(1_001, 5_000), (1_000, 100_000_000)]);
        }
    }

    #[test]
    fn bad_checksum_is_rejected_with_its_line_number() {
        let torn = SNAPSHOT.replace("\"asks\"", "\"checksum\":1,\"asks\"");
        let text =
            format!("{{\"recv_ns\":1,\"frame\":{SNAPSHOT}}}\n{{\"recv_ns\":2,\"frame\":{torn}}}");
        let (line, reason) = load(&text).unwrap_err();
        assert_eq!(line, 2);
        assert!(reason.starts_with("checksum 1 is sent"), "{reason}");
        assert_eq!(load("").unwrap_err().0, 1);
    }
}
