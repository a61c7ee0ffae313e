//! Formats Unix timestamps in microseconds as the venues do.

/// Formats a time such as `2026-11-23T15:02:31.742599Z`.
pub fn rfc3339(us: u64) -> String {
    let (year, month, day) = civil_from_days(us / 86_400_000_000);
    let second = us / 1_000_000 % 86_400;
    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{:06}Z",
        second / 3600,
        second / 60 % 60,
        second % 60,
        us % 1_000_000
    )
}

/// Formats a time such as `Mon, 23 Nov 26 15:02:31 +0000`.
pub fn rfc1123(us: u64) -> String {
    with_weekday(us, 100, "+0000")
}

/// Formats a time such as `Mon, 23 Nov 2026 15:02:31 GMT`.
pub fn http_date(us: u64) -> String {
    with_weekday(us, 10_000, "GMT")
}

fn with_weekday(us: u64, year_modulus: u64, zone: &str) -> String {
    const DAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"]; // 1970-01-01 was a Thursday.
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let days = us / 86_400_000_000;
    let (year, month, day) = civil_from_days(days);
    let second = us / 1_000_000 % 86_400;
    format!(
        "{}, {day:02} {} {:02} {:02}:{:02}:{:02} {zone}",
        DAYS[(days % 7) as usize],
        MONTHS[(month - 1) as usize],
        year % year_modulus,
        second / 3600,
        second / 60 % 60,
        second % 60
    )
}

/// Converts days since 1970-01-01 to (year, month, day), using 400-year cycles that start in March.
fn civil_from_days(days: u64) -> (u64, u64, u64) {
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let march_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * march_month + 2) / 5 + 1;
    let month = if march_month < 10 { march_month + 3 } else { march_month - 9 };
    (year_of_era + era * 400 + u64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_timestamps_are_formatted_correctly() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000000Z");
        assert_eq!(rfc3339(951_782_400_000_001), "2000-02-29T00:00:00.000001Z");
        assert_eq!(rfc3339(1_690_730_998_343_415), "2023-07-30T15:29:58.343415Z");
        assert_eq!(rfc1123(1_688_669_448_000_000), "Thu, 06 Jul 23 18:50:48 +0000");
        assert_eq!(http_date(1_688_669_448_000_000), "Thu, 06 Jul 2023 18:50:48 GMT");
    }
}
