//! The cluster's time types and the timing arithmetic of leases.
//!
//! [`LogTime`] is elapsed time that only committed entries advance, and is the only time that leases use. [`WallTime`]
//! accompanies it for users; it may deny a permission but never extend one.
//!
//! Invariant: the holder shortens its lease by the clock rate error ρ and the guard interval ([`Timing::holder_span`]),
//! and the cluster lengthens its wait by ρ ([`Timing::expiry`]), so a successor starts at least the guard interval
//! after the holder stopped. `docs/safety.md` has the proof.

use crate::types::parse::ParseError;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;
use std::ops::{Add, Sub};

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// The Gregorian calendar repeats after 400 years.
const CALENDAR_CYCLE: Millis = Millis::days(146_097);

/// A span in milliseconds.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Millis(pub u64);

impl Millis {
    pub const ZERO: Self = Self(0);

    pub const fn secs(secs: u64) -> Self {
        Self(secs * 1000)
    }

    pub const fn mins(mins: u64) -> Self {
        Self::secs(mins * 60)
    }

    pub const fn days(days: u64) -> Self {
        Self::mins(days * 24 * 60)
    }

    pub const fn to_duration(self) -> std::time::Duration {
        std::time::Duration::from_millis(self.0)
    }
}

impl From<std::time::Duration> for Millis {
    /// Rounds down to whole milliseconds, and saturates at `u64::MAX`.
    fn from(span: std::time::Duration) -> Self {
        Self(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
    }
}

impl fmt::Display for Millis {
    /// Formats the duration for operators: `840 ms`, `9.4 s`, `63 s`, `12 min`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ms @ 0..1_000 => write!(f, "{ms} ms"),
            ms @ 1_000..10_000 => write!(f, "{}.{} s", ms / 1000, ms % 1000 / 100),
            ms @ 10_000..600_000 => write!(f, "{} s", ms / 1000),
            ms => write!(f, "{} min", ms / 60_000),
        }
    }
}

/// Elapsed time that only committed log entries advance, in milliseconds since the cluster was initialized.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogTime(pub u64);

impl LogTime {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Millis> for LogTime {
    type Output = Self;
    fn add(self, span: Millis) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

impl fmt::Display for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "+{}.{:03}s", self.0 / 1000, self.0 % 1000)
    }
}

/// Wall-clock time in milliseconds since the Unix epoch. It may jump, so it can deny a permission but never extend one.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WallTime(pub u64);

impl WallTime {
    /// How far a timestamp may lie in the future and still count as current. A writer whose clock is further off is
    /// quarantined.
    const FUTURE_TOLERANCE: Millis = Millis::secs(10);

    /// Returns the age of this timestamp, or `None` if it lies in the future, which shows that a clock is wrong.
    pub fn age_at(self, now: Self) -> Option<Millis> {
        (self.since(now) <= Self::FUTURE_TOLERANCE).then(|| now.since(self))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }

    /// Parses an RFC 3339 time, such as `2025-01-01T00:00:00Z` or `2025-01-01T01:00:00+01:00`. Accepts a space for the
    /// `+`, because an unescaped `+` in a URL query decodes to a space.
    ///
    /// # Errors
    /// Returns a message that describes the expected format.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError::malformed(text, "a time like 2025-01-01T00:00:00Z");
        let restored = match text.trim().rsplit_once(' ') {
            Some((time, offset)) if time.contains(':') => {
                let sign = if offset.starts_with(['+', '-']) { "" } else { "+" };
                Cow::Owned(format!("{}{sign}{offset}", time.trim_end()))
            }
            _ => Cow::Borrowed(text.trim()),
        };
        // A `jiff::Timestamp` cannot hold 9999-12-31, which users write for "no end".
        let pieces = Pieces::parse(restored.as_bytes()).map_err(|_| wrong())?;
        let local = pieces.date().to_datetime(pieces.time().ok_or_else(wrong)?);
        let no_zone = || ParseError::MissingTimeZone(text.to_owned());
        let offset = pieces.to_numeric_offset().ok_or_else(no_zone)?;
        let since_epoch = local.duration_since(EPOCH) - offset.duration_since(Offset::UTC);
        let is_valid = offset.seconds().abs() < 86_400;
        u64::try_from(since_epoch.as_millis()).ok().filter(|_| is_valid).map(Self).ok_or_else(wrong)
    }
}

impl Add<Millis> for WallTime {
    type Output = Self;
    fn add(self, span: Millis) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

impl Sub<Millis> for WallTime {
    type Output = Self;
    fn sub(self, span: Millis) -> Self {
        Self(self.0.saturating_sub(span.0))
    }
}

impl fmt::Display for WallTime {
    /// Formats the time as RFC 3339 in UTC, with milliseconds unless they are zero. The text is hashed and signed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // jiff ends with the year 9999, so it gets the time within the calendar's cycle.
        let time = EPOCH.saturating_add(Millis(self.0 % CALENDAR_CYCLE.0).to_duration());
        let year = self.0 / CALENDAR_CYCLE.0 * 400 + u64::from(time.year().unsigned_abs());
        let format = if time.millisecond() == 0 { "%m-%dT%TZ" } else { "%m-%dT%T%.3fZ" };
        write!(f, "{year}-{}", time.strftime(format))
    }
}

/// The times that the leader stamps on each log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Stamp {
    /// Elapsed time as the cluster counts it.
    pub log: LogTime,
    /// The leader's wall-clock time, which is used for the audit log and for expiries.
    pub wall: WallTime,
}

impl Stamp {
    /// Returns the timestamp that is `span` earlier on both clocks.
    pub fn earlier(self, span: Millis) -> Self {
        Self { log: LogTime(self.log.0.saturating_sub(span.0)), wall: self.wall - span }
    }
}

/// The named sets of timings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Profile {
    /// Round trips up to 300 ms; the default.
    Wan,
    /// Round trips up to 150 ms.
    Near,
    /// One host: tests and `demo --fast`.
    Local,
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Wan => "wan",
            Self::Near => "near",
            Self::Local => "local",
        })
    }
}

impl std::str::FromStr for Profile {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        match text.to_ascii_lowercase().as_str() {
            "wan" => Ok(Self::Wan),
            "near" => Ok(Self::Near),
            "local" => Ok(Self::Local),
            _ => Err(ParseError::unknown_name("profile", text, "wan, near, local")),
        }
    }
}

/// The number of 256 KiB chunks, one per round trip, that a snapshot transfer is budgeted for. The resulting 25 MiB is
/// ten times the state of three tiers and a year of promotions.
pub const SNAPSHOT_CHUNKS: u64 = 100;

/// An intermittent fault is past a time limit once it has lasted that long within this many times as long.
pub const WINDOW_FACTOR: u64 = 3;

/// The timings of leases and elections. [`Timing::check`] validates them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Timing {
    /// The named profile that these timings came from.
    pub profile: Profile,
    /// Raft heartbeat.
    pub heartbeat: Millis,
    pub election_min: Millis,
    pub election_max: Millis,
    /// Lease time to live.
    pub ttl: Millis,
    /// How often a session is renewed.
    pub renew_every: Millis,
    /// How long one renewal attempt may take.
    pub renew_timeout: Millis,
    /// ρ: the clock rate error that the protocol tolerates, in thousandths.
    pub rate_error_permille: u32,
    /// G: the gap kept between a holder's stop and its successor's start.
    pub guard: Millis,
    /// The largest round trip the profile is meant for.
    pub rtt_max: Millis,
}

impl Timing {
    /// Returns the timings of a profile.
    pub const fn of(profile: Profile) -> Self {
        match profile {
            Profile::Wan => Self {
                profile,
                heartbeat: Millis(500),
                election_min: Millis(1500),
                election_max: Millis(2500),
                ttl: Millis(10_000),
                renew_every: Millis(2000),
                renew_timeout: Millis(1000),
                rate_error_permille: 10,
                guard: Millis(500),
                rtt_max: Millis(300),
            },
            Profile::Near => Self {
                profile,
                heartbeat: Millis(250),
                election_min: Millis(750),
                election_max: Millis(1250),
                ttl: Millis(5000),
                renew_every: Millis(1000),
                renew_timeout: Millis(600),
                rate_error_permille: 10,
                guard: Millis(500),
                rtt_max: Millis(150),
            },
            Profile::Local => Self {
                profile,
                heartbeat: Millis(50),
                election_min: Millis(150),
                election_max: Millis(300),
                ttl: Millis(2000),
                renew_every: Millis(300),
                renew_timeout: Millis(200),
                rate_error_permille: 10,
                guard: Millis(100),
                rtt_max: Millis(30),
            },
        }
    }

    /// Returns how long a holder may act after it first sent a renewal: `TTL·(1−ρ) − G`, rounded down.
    pub fn holder_span(&self) -> Millis {
        let rate_error_ms = (self.ttl.0 * u64::from(self.rate_error_permille)).div_ceil(1000);
        Millis(self.ttl.0.saturating_sub(rate_error_ms).saturating_sub(self.guard.0))
    }

    /// Returns how long after its last renewal a lease expires: `TTL·(1+ρ)`, rounded up, plus one millisecond because
    /// timestamps are rounded down to whole milliseconds.
    pub fn expiry(&self) -> Millis {
        let rate_error_ms = (self.ttl.0 * u64::from(self.rate_error_permille)).div_ceil(1000);
        Millis(self.ttl.0 + rate_error_ms + 1)
    }

    /// Returns the longest time from a leader's failure to the next leader's first commit: the leader lease that
    /// followers honor, a random election delay, and one round trip each for pre-vote, vote and append.
    pub fn raft_failover(&self, rtt: Millis) -> Millis {
        Millis(self.election_max.0 * 2 + rtt.0 * 3)
    }

    /// Returns how long a node waits for a peer's response or its own disk. A commit that takes longer has stalled.
    pub fn stall_limit(&self) -> Millis {
        Millis(self.election_max.0 * 2)
    }

    /// Returns the timeout of a snapshot transfer: [`SNAPSHOT_CHUNKS`] times the profile's largest round trip, and at
    /// least ten seconds to allow for the receiver's disk.
    pub fn snapshot_within(&self) -> Millis {
        Millis((self.rtt_max.0 * SNAPSHOT_CHUNKS).max(10_000))
    }

    /// Checks that these timings work with a round-trip time of `rtt` and a disk sync time of `fsync`.
    ///
    /// # Errors
    /// Returns a message for each violated constraint, with its calculation.
    pub fn check(&self, rtt: Millis, fsync: Millis) -> Result<(), Vec<String>> {
        let mut wrong = Vec::new();
        let need = (rtt.0 + fsync.0) * 4;
        if self.heartbeat.0 * 3 < need {
            wrong.push(format!(
                "heartbeat {} < (rtt {rtt} + fsync {fsync}) / 0.75 = {}: heartbeats would be late",
                self.heartbeat,
                Millis(need.div_ceil(3))
            ));
        }
        let outage = Millis(self.renew_every.0 + self.raft_failover(rtt).0 + rtt.0);
        if outage >= self.holder_span() {
            wrong.push(format!(
                "renew {} + raft failover {} + rtt {} = {} is not below TTL·(1−ρ) − G = {}: an \
                 election would cost a healthy holder its lease",
                self.renew_every,
                self.raft_failover(rtt),
                rtt,
                outage,
                self.holder_span()
            ));
        }
        let transfer_time = Millis((rtt.0 + fsync.0) * SNAPSHOT_CHUNKS);
        let slack = Millis(fsync.0 * SNAPSHOT_CHUNKS);
        if transfer_time.0 > self.snapshot_within().0 + slack.0 {
            wrong.push(format!(
                "{SNAPSHOT_CHUNKS} pieces of a snapshot at rtt {rtt} take {transfer_time}, but the transfer \
                 times out after {}: a returning node could never catch up",
                self.snapshot_within(),
            ));
        }
        if wrong.is_empty() { Ok(()) } else { Err(wrong) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_signed_text_of_a_time_never_changes() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (1, "1970-01-01T00:00:00.001Z"),
            (951_868_799_120, "2000-02-29T23:59:59.120Z"),
            (1_735_693_323_500, "2025-01-01T01:02:03.500Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(WallTime(ms).to_string(), text);
            assert_eq!(WallTime::parse(text), Ok(WallTime(ms)));
        }
        assert_eq!(WallTime(253_402_300_800_000).to_string(), "10000-01-01T00:00:00Z");
        assert_eq!(WallTime(u64::MAX).to_string(), "584556019-04-03T14:25:51.615Z");
    }

    #[test]
    fn every_profile_supports_its_maximum_round_trip() {
        for profile in [Profile::Wan, Profile::Near, Profile::Local] {
            let timing = Timing::of(profile);
            assert_eq!(timing.check(timing.rtt_max, Millis(5)), Ok(()), "{profile:?}");
        }
    }

    #[test]
    fn excessive_round_trip_is_rejected_with_the_calculation() {
        let wrong = Timing::of(Profile::Local).check(Millis(140), Millis(5)).unwrap_err();
        assert!(wrong[0].contains("heartbeat 50 ms < (rtt 140 ms + fsync 5 ms) / 0.75 = 194 ms"));
    }

    #[test]
    fn snapshot_timeout_covers_the_profile_and_rejects_slower_links() {
        for profile in [Profile::Wan, Profile::Near, Profile::Local] {
            let timing = Timing::of(profile);
            assert!(timing.snapshot_within().0 >= timing.rtt_max.0 * SNAPSHOT_CHUNKS);
        }
        let wrong = Timing::of(Profile::Wan).check(Millis(340), Millis(5)).unwrap_err();
        assert!(wrong[0].contains("100 pieces of a snapshot at rtt 340 ms"), "{wrong:?}");
    }

    #[test]
    fn invalid_times_are_rejected() {
        for text in
            ["2025-02-29T00:00:00Z", "2025-01-01", "25-01-01T00:00:00Z", "2025-01-01T24:00:00Z"]
        {
            assert!(WallTime::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn time_with_an_offset_is_converted_to_utc() {
        let utc = WallTime::parse("2026-01-10T02:00:00Z");
        assert!(utc.is_ok());
        for text in [
            "2026-01-10T03:00:00+01:00",
            "2026-01-10T03:00:00 01:00",
            "2026-01-10 03:00:00 +0100",
            "2026-01-10T03:00:00.000+0100",
            "2026-01-09T21:30:00-04:30",
            "2026-01-10 02:00:00z",
            "2026-01-10T02:00:00-00:00",
        ] {
            assert_eq!(WallTime::parse(text), utc, "{text}");
        }
        for text in
            ["2026-01-10T03:00:00+1:00", "2026-01-10T03:00:00+24:00", "1970-01-01T00:00:00+01:00"]
        {
            assert!(WallTime::parse(text).is_err(), "{text}");
        }
        let without = WallTime::parse("2026-01-10T03:00:00").unwrap_err().to_string();
        assert!(without.contains("add Z for UTC"), "{without}");
    }

    proptest! {
        #[test]
        fn wall_times_round_trip(ms in 0u64..4_000_000_000_000) {
            prop_assert_eq!(WallTime::parse(&WallTime(ms).to_string()).unwrap(), WallTime(ms));
        }

        /// Even with both clock rates off by ρ in the worst direction, the successor starts at least the guard interval
        /// later.
        #[test]
        fn successor_starts_at_least_the_guard_after_the_holder_stopped(
            ttl in 1_000u64..60_000, permille in 0u32..50, guard in 1u64..500,
        ) {
            let timing = Timing { ttl: Millis(ttl), rate_error_permille: permille, guard: Millis(guard),
                ..Timing::of(Profile::Wan) };
            // Real time in microseconds, where the holder's clock runs slow and the leader's runs fast.
            let rho = u128::from(permille);
            let holder_stops = u128::from(timing.holder_span().0) * 1_000_000 / (1000 - rho);
            let run_out = u128::from(timing.expiry().0 - 1) * 1_000_000 / (1000 + rho);
            prop_assert!(run_out >= holder_stops + u128::from(guard) * 1000 - 1000);
        }
    }
}
