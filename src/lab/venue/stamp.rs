//! Formats Unix timestamps in microseconds as the venues do.

use jiff::Timestamp;

/// Formats a time such as `2026-11-23T15:02:31.742599Z`.
pub fn rfc3339(us: u64) -> String {
    format!("{:.6}", timestamp(us))
}

/// Formats a time such as `Mon, 23 Nov 26 15:02:31 +0000`.
pub fn rfc1123(us: u64) -> String {
    timestamp(us).strftime("%a, %d %b %y %T +0000").to_string()
}

/// Formats a time such as `Mon, 23 Nov 2026 15:02:31 GMT`.
pub fn http_date(us: u64) -> String {
    timestamp(us).strftime("%a, %d %b %Y %T GMT").to_string()
}

fn timestamp(us: u64) -> Timestamp {
    Timestamp::from_microsecond(us.try_into().unwrap_or(i64::MAX)).unwrap_or(Timestamp::MAX)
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
