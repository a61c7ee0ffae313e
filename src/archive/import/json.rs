//! Turns freqtrade's JSON trade lists into CSV, one row per line.

use std::io::{self, BufRead, BufReader, Cursor, Read};

const HEADER: &[u8] = b"timestamp,id,order_type,side,price,amount,cost\n";

/// Converts a JSON array of the form `[[timestamp, id, type, side, price, amount, cost], …]` into CSV with a header
/// line.
pub(super) fn as_csv<'a>(json: impl Read + 'a) -> impl Read + 'a {
    Cursor::new(HEADER).chain(JsonToCsv { from: BufReader::new(json), depth: 0, in_string: false })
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
                        return invalid("the JSON is not a list of trades as freqtrade writes it");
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
