//! Packs a column of numbers into as few bytes as its values need.
//!
//! ```text
//! column = exponent u8 | base u128 | width u8 | offset*        value = (base + offset) × 10^exponent
//! ```

use super::batch::{BatchReader, Malformed};
use crate::file::SCALE;
use crate::file::decimals::divide_exactly;

const WIDTH_MAX: usize = size_of::<u128>();

pub(super) fn pack<T: Copy>(out: &mut Vec<u8>, column: &[T], widen: impl Fn(T) -> u128) {
    let values = || column.iter().map(|it| widen(*it));
    let exponent = values().fold(SCALE, |mut exponent, value| {
        while exponent > 0 && divide_exactly(value, exponent).is_none() {
            exponent -= 1;
        }
        exponent
    });
    let scaled = |value| divide_exactly(value, exponent).unwrap_or_default();
    let (least, most) = values().fold((u128::MAX, 0), |(a, b), it| (a.min(it), b.max(it)));
    let base = scaled(least.min(most));
    let width = WIDTH_MAX - (scaled(most) - base).leading_zeros() as usize / 8;
    out.push(exponent);
    out.extend(base.to_le_bytes());
    out.push(width as u8);
    // Each offset is written in full, and the next one overwrites its unused bytes: a copy of fixed size is faster.
    let (start, end) = (out.len(), out.len() + column.len() * width);
    out.resize(end + WIDTH_MAX, 0);
    for (index, value) in values().enumerate() {
        out[start + index * width..][..WIDTH_MAX]
            .copy_from_slice(&(scaled(value) - base).to_le_bytes());
    }
    out.truncate(end);
}

/// Reads a column of `rows` values, and fails if `narrow` refuses one.
pub(super) fn unpack<T>(
    reader: &mut BatchReader<'_>,
    rows: usize,
    field: &'static str,
    narrow: impl Fn(u128) -> Option<T>,
) -> Result<Vec<T>, Malformed> {
    let ([exponent], base) = (reader.bytes(field)?, u128::from_le_bytes(reader.bytes(field)?));
    let width = usize::from(u8::from_le_bytes(reader.bytes(field)?));
    let split = reader.0.split_at_checked(rows * width);
    let (offsets, rest) =
        split.filter(|_| exponent <= SCALE && width <= WIDTH_MAX).ok_or(Malformed(field))?;
    reader.0 = rest;
    let factor = u128::from(10_u64.pow(exponent.into()));
    let mask = u128::MAX.checked_shr(8 * (WIDTH_MAX - width) as u32).unwrap_or(0);
    let (padded, mut column) = ([offsets, &[0; WIDTH_MAX]].concat(), Vec::with_capacity(rows));
    for row in 0..rows {
        let offset = padded[row * width..].first_chunk().map(|it| u128::from_le_bytes(*it) & mask);
        let value = offset.and_then(|it| narrow(base.checked_add(it)?.checked_mul(factor)?));
        column.push(value.ok_or(Malformed(field))?);
    }
    Ok(column)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn columns_read_back_exactly(digits in prop::collection::vec(any::<u128>(), 0..20), shift in 0_u32..128, zeros in 0_u32..22) {
            let column: Vec<u128> = digits.iter().map(|it| (it >> shift).saturating_mul(10_u128.pow(zeros))).collect();
            let mut bytes = Vec::new();
            pack(&mut bytes, &column, |it| it);
            let mut reader = BatchReader(&bytes);
            prop_assert_eq!(unpack(&mut reader, column.len(), "x", Some), Ok(column));
            prop_assert!(reader.0.is_empty());
        }
    }
}
