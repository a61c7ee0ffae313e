//! Converts a text file to UTF-8 while it is read: strips a byte order mark and decodes UTF-16.

use std::io::{self, Cursor, Read};

/// The number of UTF-16 code units that are decoded at once.
const BLOCK_UNITS: usize = 4_096;

pub(super) fn decode_to_utf8<'a>(mut from: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut first = Vec::new();
    from.by_ref().take(4).read_to_end(&mut first)?;
    let (skip, big_endian) = match first[..] {
        [0xEF, 0xBB, 0xBF, ..] => (3, None),
        [0xFF, 0xFE, ..] => (2, Some(false)),
        [0xFE, 0xFF, ..] => (2, Some(true)),
        // Without a byte order mark, detect UTF-16 by its zero bytes: tables begin with ASCII characters.
        [a, 0, b, 0] if a != 0 && b != 0 => (0, Some(false)),
        [0, a, 0, b] if a != 0 && b != 0 => (0, Some(true)),
        _ => (0, None),
    };
    let all = Cursor::new(first.split_off(skip)).chain(from);
    let Some(big_endian) = big_endian else { return Ok(Box::new(all)) };
    Ok(Box::new(Utf16 { from: all, big_endian, out: Cursor::default(), pending_surrogate: None }))
}

struct Utf16<R> {
    from: R,
    big_endian: bool,
    out: Cursor<Vec<u8>>,
    /// A high surrogate whose low surrogate is in the next block.
    pending_surrogate: Option<u16>,
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.out.position() == self.out.get_ref().len() as u64 {
            let mut bytes = Vec::new();
            self.from.by_ref().take(BLOCK_UNITS as u64 * 2).read_to_end(&mut bytes)?;
            if bytes.is_empty() && self.pending_surrogate.is_none() {
                return Ok(0);
            }
            let ends = bytes.len() < BLOCK_UNITS * 2;
            let unit = |pair: &[u8]| match pair {
                [a, b] if self.big_endian => u16::from_be_bytes([*a, *b]),
                [a, b] => u16::from_le_bytes([*a, *b]),
                _ => 0xFFFD, // The input ends in the middle of a code unit.
            };
            let mut units: Vec<u16> = self.pending_surrogate.take().into_iter().collect();
            units.extend(bytes.chunks(2).map(unit));
            if !ends {
                self.pending_surrogate = units.pop_if(|last| (0xD800..0xDC00).contains(last));
            }
            let text: String = char::decode_utf16(units)
                .map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER))
                .collect();
            self.out = Cursor::new(text.into_bytes());
        }
        self.out.read(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(bytes: &[u8]) -> String {
        let mut text = String::new();
        decode_to_utf8(bytes).unwrap().read_to_string(&mut text).unwrap();
        text
    }

    #[test]
    fn all_encodings_decode_to_the_same_text() {
        // Put a surrogate pair at several offsets, including across a block boundary.
        for before in [0, 1, BLOCK_UNITS - 1, BLOCK_UNITS, BLOCK_UNITS + 1] {
            let text = format!("time,price\n{}🦀1,2\n", "é".repeat(before));
            let units: Vec<u16> = text.encode_utf16().collect();
            let le: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
            let be: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
            let marked = |mark: &[u8], bytes: &[u8]| decoded(&[mark, bytes].concat());
            assert_eq!(decoded(text.as_bytes()), text);
            assert_eq!(marked(b"\xEF\xBB\xBF", text.as_bytes()), text);
            assert!(marked(b"\xFF\xFE", &le) == text && marked(b"\xFE\xFF", &be) == text);
            assert!(decoded(&le) == text && decoded(&be) == text);
        }
        assert_eq!((decoded(b""), decoded(b"a")), (String::new(), "a".to_owned()));
    }
}
