//! Kraken's book checksum: CRC32 (IEEE) over the digits of the ten best levels of each side.
//!
//! The input is the asks from low to high, then the bids from high to low. Each level contributes its price and then
//! its quantity, at the pair's declared precision, without the decimal point and leading zeros. These are the digits of
//! our fixed-point integer, so its scale must be the declared one: without trailing zeros, none of 510 recorded frames
//! match.

use crate::book::Book;
use crate::decimal::{SCALE_MAX, parse_wide};
use crate::model::{BookLevel, Symbol};
use std::collections::BTreeMap;

/// The number of levels per side that the checksum covers, regardless of the subscribed depth.
const CHECKSUM_LEVELS: usize = 10;

/// The maximum number of decimal digits of a 64-bit integer.
const DIGITS_MAX: usize = 20;

/// The most oversized levels that are remembered for one book.
const LARGE_QUANTITIES_MAX: usize = 2_000;

/// The quantities that do not fit a book's 64 bits, by pair and price. The checksum needs their digits.
#[derive(Debug, Default)]
pub(super) struct LargeQuantities(BTreeMap<Symbol, BTreeMap<i64, i128>>);

impl LargeQuantities {
    /// Takes the levels of a message, each with the text of its quantity.
    pub fn update<'a>(
        &mut self,
        symbol: &Symbol,
        qty_scale: u8,
        is_snapshot: bool,
        levels: impl Iterator<Item = (BookLevel, &'a str)>,
    ) {
        if is_snapshot {
            self.0.remove(symbol);
        }
        for (level, text) in levels.filter(|(level, _)| !level.is_known()) {
            let unit = 10_i128.pow(SCALE_MAX.saturating_sub(qty_scale).into());
            let quantities = self.0.entry(symbol.clone()).or_default();
            if quantities.len() >= LARGE_QUANTITIES_MAX {
                quantities.pop_first();
            }
            quantities.extend(parse_wide(text).map(|wide| (level.price, wide / unit)));
        }
    }

    pub fn checksum(&self, book: &Book, symbol: &Symbol) -> u32 {
        let Some(large) = self.0.get(symbol) else { return book_checksum(book) };
        let texts = |level: BookLevel| {
            let qty = large.get(&level.price).filter(|_| !level.is_known());
            [level.price.into(), qty.copied().unwrap_or(level.qty.into())].map(|it| it.to_string())
        };
        let asks: Vec<_> = book.asks().take(CHECKSUM_LEVELS).map(texts).collect();
        let bids: Vec<_> = book.bids().take(CHECKSUM_LEVELS).map(texts).collect();
        let [asks, bids] =
            [&asks, &bids].map(|side| side.iter().map(|[price, qty]| (&**price, &**qty)));
        text_checksum(asks, bids)
    }
}

/// Computes the v2 checksum. It equals the v1 checksum if the book was parsed at the pair's precision.
pub fn book_checksum(book: &Book) -> u32 {
    let mut text = [0; CHECKSUM_LEVELS * 4 * DIGITS_MAX];
    let mut end = 0;
    for BookLevel { price, qty } in
        book.asks().take(CHECKSUM_LEVELS).chain(book.bids().take(CHECKSUM_LEVELS))
    {
        end += write_digits(price, &mut text[end..]);
        end += write_digits(qty, &mut text[end..]);
    }
    crc32fast::hash(&text[..end])
}

/// Computes the v1 checksum directly from the wire text: (price, volume) pairs, best first on each side.
pub fn text_checksum<'a>(
    asks: impl IntoIterator<Item = (&'a str, &'a str)>,
    bids: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    for (price, volume) in
        asks.into_iter().take(CHECKSUM_LEVELS).chain(bids.into_iter().take(CHECKSUM_LEVELS))
    {
        for text in [price, volume] {
            let mut leading = true;
            for digit in text.bytes().filter(u8::is_ascii_digit) {
                leading &= digit == b'0';
                if !leading {
                    sum.update(&[digit]);
                }
            }
        }
    }
    sum.finalize()
}

/// Writes a number's digits without sign or leading zeros, and returns their count, which is 0 for zero. It avoids
/// allocation because it runs forty times per message.
fn write_digits(number: i64, to: &mut [u8]) -> usize {
    let mut rest = number.unsigned_abs();
    let count = rest.checked_ilog10().map_or(0, |last| last as usize + 1);
    let mut pairs = to[..count].rchunks_exact_mut(2);
    for pair in &mut pairs {
        let two = (rest % 100) as u8;
        pair.copy_from_slice(&[b'0' + two / 10, b'0' + two % 10]);
        rest /= 100;
    }
    if let [first] = pairs.into_remainder() {
        *first = b'0' + rest as u8;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_omit_leading_zeros_and_fit_the_buffer() {
        let mut book = Book::new(10);
        let qty = i64::MAX;
        book.load_snapshot(&[BookLevel { price: 0, qty: 7 }], &[BookLevel { price: 5_100, qty }]);
        assert_eq!(book_checksum(&book), crc32fast::hash(b"510092233720368547758077"));
        let most: Vec<BookLevel> = (0..10).map(|n| BookLevel { price: qty - n, qty }).collect();
        book.load_snapshot(&most, &most);
        assert_ne!(book_checksum(&book), 0);
    }

    #[test]
    fn text_and_book_checksums_agree() {
        let mut book = Book::new(10);
        book.load_snapshot(
            &[BookLevel { price: 5_000, qty: 500 }],
            &[BookLevel { price: 5_005, qty: 500 }],
        );
        let text = text_checksum([("0.05005", "0.00000500")], [("0.05000", "0.00000500")]);
        assert_eq!(book_checksum(&book), text);
        assert_eq!(text, crc32fast::hash(b"50055005000500"));
    }

    #[test]
    fn only_ten_levels_of_a_side_count() {
        let levels: Vec<BookLevel> = (1..=12).map(|n| BookLevel { price: n, qty: n }).collect();
        let mut deep = Book::new(1000);
        deep.load_snapshot(&[], &levels);
        let mut shallow = Book::new(10);
        shallow.load_snapshot(&[], &levels);
        assert_eq!(book_checksum(&deep), book_checksum(&shallow));
    }
}
