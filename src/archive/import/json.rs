//! Turns JSON lists of rows, as freqtrade, ccxt and Binance write them, into CSV with one row per line.

use std::io::{self, BufRead, BufReader, Cursor, Read};

const TRADES_HEADER: &[u8] = b"timestamp,id,order_type,side,price,amount,cost\n";
/// The number of bytes of the first row that are examined.
const FIRST_ROW_BYTES: u64 = 1_024;

/// Converts a JSON array of arrays into CSV. Candles, `[[time, open, high, low, close, volume], …]`, get no header.
/// Other rows get the header of freqtrade's trades.
pub(super) fn as_csv<'a>(json: impl Read + 'a) -> io::Result<impl Read + 'a> {
    let mut rows =
        BufReader::new(JsonToCsv { from: BufReader::new(json), depth: 0, in_string: false });
    let mut first = Vec::new();
    rows.by_ref().take(FIRST_ROW_BYTES).read_until(b'\n', &mut first)?;
    let cells = first.split(|it| *it == b',').take(5);
    let has_candles = cells.filter(|cell| cell.iter().any(u8::is_ascii_digit)).count() == 5;
    let header = if has_candles || first.is_empty() { &[] } else { TRADES_HEADER };
    Ok(header.chain(Cursor::new(first)).chain(rows))
}

struct JsonToCsv<R> {
    from: BufReader<R>,
    depth: u32,
    in_string: bool,
}

impl<R: Read> Read for JsonToCsv<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let invalid = |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        let mut count = 0;
        while count == 0 && !to.is_empty() {
            let input = self.from.fill_buf()?;
            if input.is_empty() {
                return if self.depth == 0 { Ok(0) } else { invalid("the JSON is incomplete") };
            }
            let taken = input.len().min(to.len());
            for &byte in &input[..taken] {
                let out = match (byte, self.in_string, self.depth) {
                    (b'"', ..) => {
                        self.in_string = !self.in_string;
                        Some(byte)
                    }
                    (b'\\', true, _) | (b'{', false, _) | (b'[', false, 2) | (b']', false, 0) => {
                        return invalid(
                            "the JSON is not a list of lists, as freqtrade and ccxt write it",
                        );
                    }
                    (_, true, _) => Some(byte),
                    (b'[', ..) => {
                        self.depth += 1;
                        None
                    }
                    (b']', ..) => {
                        self.depth -= 1;
                        (self.depth == 1).then_some(b'\n')
                    }
                    // `null` becomes an empty cell.
                    (b'n' | b'u' | b'l', ..) => None,
                    (_, _, depth) => (depth == 2 && !byte.is_ascii_whitespace()).then_some(byte),
                };
                if let Some(out) = out {
                    to[count] = out;
                    count += 1;
                }
            }
            self.from.consume(taken);
        }
        Ok(count)
    }
}
