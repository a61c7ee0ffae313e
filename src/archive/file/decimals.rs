//! Fast conversions of decimals that are given in units of 10^-18.

use crate::file::SCALE;

/// For each exponent, the inverse of that power of five modulo 2^128, and the largest quotient of a division by it.
const POWERS_OF_FIVE: [(u128, u128); SCALE as usize + 1] = {
    const INVERSE_OF_FIVE: u128 = 0xCCCC_CCCC_CCCC_CCCC_CCCC_CCCC_CCCC_CCCD;
    let (mut table, mut exponent) = ([(1, u128::MAX); SCALE as usize + 1], 1);
    while exponent < table.len() {
        let (inverse, quotient_max) = table[exponent - 1];
        table[exponent] = (INVERSE_OF_FIVE.wrapping_mul(inverse), quotient_max / 5);
        exponent += 1;
    }
    table
};

/// Integers below this limit are exact as floating-point numbers.
const EXACT_FLOAT_END: u128 = 1 << f64::MANTISSA_DIGITS;

/// Divides by 10^`exponent`, or returns `None` if that leaves a remainder. `exponent` must be at most [`SCALE`].
///
/// This multiplies by a modular inverse, which is many times faster than a 128-bit division.
#[inline]
pub(crate) fn divide_exactly(value: u128, exponent: u8) -> Option<u128> {
    let (inverse, quotient_max) = POWERS_OF_FIVE[usize::from(exponent)];
    let quotient = (value >> exponent).wrapping_mul(inverse);
    (value.trailing_zeros() >= exponent.into() && quotient <= quotient_max).then_some(quotient)
}

/// Returns the nearest floating-point number, which is the one that parsing the decimal's text gives.
#[inline]
pub(crate) fn to_float(value: i128) -> f64 {
    // A division of two exact numbers is rounded correctly.
    let with_places = |places: u8, unit: f64| {
        let digits = divide_exactly(value.cast_unsigned(), SCALE - places)?;
        (digits < EXACT_FLOAT_END).then(|| digits as i64 as f64 / unit)
    };
    with_places(8, 1e8)
        .or_else(|| with_places(12, 1e12))
        .or_else(|| with_places(2, 1e2))
        .unwrap_or_else(|| parse_as_float(value))
}

fn parse_as_float(value: i128) -> f64 {
    [itoa::Buffer::new().format(value), "e-18"].concat().parse().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::decimal::render;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(5_000) })]

        #[test]
        fn conversions_agree_with_division_and_with_parsing(digits: i64, shift in 0_u32..64, zeros in 0_u32..20, exponent in 0..=SCALE) {
            let value = i128::from(digits >> shift) * 10_i128.pow(zeros);
            let (unsigned, divisor) = (value.cast_unsigned(), 10_u128.pow(exponent.into()));
            prop_assert_eq!(divide_exactly(unsigned, exponent), (unsigned % divisor == 0).then_some(unsigned / divisor));
            prop_assert_eq!(to_float(value), render(value, SCALE).parse::<f64>().unwrap());
        }
    }
}
