//! Parsing and formatting of durations and sizes with units.

use super::InvalidValue;
use cryptorun_core::types::amount::Amount;
use cryptorun_core::types::time::WallTime;
use std::time::Duration;

const DURATIONS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

const SIZES: [(&str, u64); 5] =
    [("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];

/// Parses an amount of a currency, such as `250k` or `0.4`.
pub fn parse_amount(text: &str) -> Result<f64, InvalidValue> {
    let whole = text.parse::<Amount>().ok().map(|it| it.0 as f64);
    let amount = whole.or(text.trim().parse().ok()).filter(|it| it.is_finite() && *it >= 0.0);
    amount.ok_or_else(|| "write an amount like 250000, 250k, 1.5m or 0.4".into())
}

/// Parses a duration such as `500ms`, `60s`, `1.5 h`, `1h30m`, `10 minutes` or `PT10M`. A year, `1y`, has 365 days.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidValue> {
    let text = text.trim();
    let iso = text.strip_prefix(['P', 'p']).map(|rest| rest.to_ascii_lowercase());
    let millis = match &iso {
        // In ISO 8601, an `M` before the `T` means months, which are not supported.
        Some(rest) => {
            let (days, time) = rest.split_once('t').unwrap_or((rest, ""));
            match days.is_empty() || days.ends_with('d') {
                true => sum_terms(&format!("{days}{time}"), duration_unit),
                false => None,
            }
        }
        None if text.ends_with('M') => {
            return Err("M could mean minutes or months: write m, or days with d".into());
        }
        None => sum_terms(text, duration_unit),
    };
    let millis = millis.ok_or("must be a number and one of ms, s, m, h, d, w, y")?;
    Ok(Duration::from_millis(millis))
}

/// Parses a size in bytes, such as `512B`, `64MiB`, `8 GiB` or `8Gi`.
pub fn parse_size(text: &str) -> Result<u64, InvalidValue> {
    let unit = text.trim().trim_start_matches(|c: char| c.is_ascii_digit() || c == '.').trim();
    if matches!(
        unit.to_ascii_lowercase().as_str(),
        "k" | "m" | "g" | "t" | "kb" | "mb" | "gb" | "tb"
    ) {
        let first = unit[..1].to_ascii_uppercase();
        return Err(format!("{unit} could mean 1000 or 1024: write {first}iB for 1024").into());
    }
    sum_terms(text.trim(), size_unit)
        .ok_or_else(|| "must be a number and one of B, KiB, MiB, GiB, TiB".into())
}

/// Like [`parse_duration`], but treats a bare number as seconds, as is usual in health checks.
pub fn parse_seconds(text: &str) -> Result<Duration, InvalidValue> {
    match text.trim().parse::<u32>() {
        Ok(seconds) => Ok(Duration::from_secs(seconds.into())),
        Err(_) => parse_duration(text),
    }
}

/// Parses a timestamp, a date (as midnight UTC), milliseconds since 1970, or a duration that is subtracted from `now`.
pub fn parse_past_time(text: &str, now: WallTime) -> Result<WallTime, InvalidValue> {
    let text = text.trim();
    if text.as_bytes().get(4) == Some(&b'-') {
        let wrong_date = |_| format!("'{text}' is not a date like 2025-01-31");
        return match text.len() {
            ..=10 => Ok(WallTime::parse(&format!("{text}T00:00:00Z")).map_err(wrong_date)?),
            _ => WallTime::parse(text).map_err(|error| error.to_string().into()),
        };
    }
    // Thirteen digits are the milliseconds from 2001 to 2286, and no other unit of a plausible time.
    if let Some(millis) = text.parse().ok().filter(|_| text.len() == 13) {
        return Ok(WallTime(millis));
    }
    let ago = match text {
        "now" => Ok(Duration::ZERO),
        _ => parse_duration(text.strip_suffix(" ago").unwrap_or(text)),
    };
    let ago = ago.map_err(|_| {
        format!("'{text}' is not a time like 2025-01-01T00:00:00Z, 2025-01-01 or 1h")
    })?;
    Ok(WallTime(now.0.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX))))
}

/// Formats a duration for [`parse_duration`], truncated to milliseconds, in the largest unit that divides it exactly.
pub fn show_duration(duration: Duration) -> String {
    format_in_largest_unit(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX), &DURATIONS)
}

/// Formats a size for [`parse_size`], in the largest unit that divides it exactly.
pub fn show_size(bytes: u64) -> String {
    format_in_largest_unit(bytes, &SIZES)
}

fn duration_unit(name: &str) -> Option<u64> {
    Some(match name.to_ascii_lowercase().as_str() {
        "ms" | "msec" | "msecs" | "millis" | "millisecond" | "milliseconds" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        "w" | "wk" | "week" | "weeks" => 7 * 86_400_000,
        "y" | "yr" | "yrs" | "year" | "years" => 365 * 86_400_000,
        _ => return None,
    })
}

fn size_unit(name: &str) -> Option<u64> {
    Some(match name.to_ascii_lowercase().as_str() {
        "b" | "byte" | "bytes" => 1,
        "kib" | "ki" => 1 << 10,
        "mib" | "mi" => 1 << 20,
        "gib" | "gi" => 1 << 30,
        "tib" | "ti" => 1 << 40,
        _ => return None,
    })
}

/// Sums terms such as `1h 30m`, whose units must be in descending order. Returns `None` unless each term is a whole
/// number of the base unit.
fn sum_terms(text: &str, scale_of: fn(&str) -> Option<u64>) -> Option<u64> {
    let (mut rest, mut total, mut last) = (text, 0u64, u64::MAX);
    while !rest.is_empty() {
        let number_end = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, after) = rest.split_at(number_end);
        let after = after.trim_start();
        let unit_end = after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len());
        let scale = scale_of(&after[..unit_end]).filter(|scale| *scale < last)?;
        total = total.checked_add(scale_decimal(number, scale)?)?;
        (rest, last) = (after[unit_end..].trim_start(), scale);
    }
    (last != u64::MAX).then_some(total)
}

/// Multiplies a decimal such as `1.5` by `scale`. Returns `None` unless the result is an exact integer.
fn scale_decimal(number: &str, scale: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let part = 10u64.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let fraction = fraction.parse::<u64>().ok()?.checked_mul(scale)?;
    let whole = whole.parse::<u64>().ok()?.checked_mul(scale)?;
    fraction.is_multiple_of(part).then(|| whole.checked_add(fraction / part))?
}

fn format_in_largest_unit(amount: u64, units: &[(&str, u64)]) -> String {
    let (name, scale) = units
        .iter()
        .rev()
        .find(|(_, scale)| amount >= *scale && amount.is_multiple_of(*scale))
        .unwrap_or(&units[0]);
    format!("{}{name}", amount / scale)
}
