//! What a move may cost: how much of what the primary had is missing, and how old what is there is.
//!
//! Two lags: *age* grows by itself once the primary is gone and drives alerts and the
//! emergency line; *behind* freezes then and shrinks as the tail is fetched, and is what the gate of a
//! failover stands on.

use crate::application::NOT_TRACKED;
use crate::machine::Machine;
use crate::region::RegionName;
use crate::report::ScopeReport;
use crate::scope::{Scope, ScopeId, Tier};
use crate::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The data that is or could be lost: what the primary had and the candidate lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Loss {
    /// Whether the loss is known.
    pub known: bool,
    /// Records missing.
    pub records: u64,
    /// Rows in them: candles of a warm scope, trades of a cold one.
    pub rows: u64,
    /// Seconds of data.
    pub span: Millis,
    /// First missing record.
    pub from_seq: u64,
    /// Last missing record.
    pub to_seq: u64,
    /// How long the holder may have kept writing after its last report. Those writes are unknown until it returns.
    /// Zero for a switchover.
    #[serde(default)]
    pub unreported: Millis,
}

impl Loss {
    /// Nothing.
    pub fn none() -> Self {
        Self { known: true, ..Self::default() }
    }

    /// Not known.
    pub fn unknown() -> Self {
        Self::default()
    }

    /// Whether it is more than was agreed to.
    pub fn exceeds(&self, ceiling: &Self) -> bool {
        match (self.known, ceiling.known) {
            (_, false) => false, // Agreed to an unknown loss: that was the most.
            (false, true) => true,
            (true, true) => self.records > ceiling.records || self.rows > ceiling.rows,
        }
    }
}

impl Loss {
    /// Describes the loss in the unit that a tier's users count in: trades or candles.
    pub fn describe(&self, tier: Tier) -> String {
        let known = match (self.known, self.records, tier) {
            (.., Tier::App) => return NOT_TRACKED.to_owned(),
            (false, ..) => return "unknown".to_owned(),
            (true, 0, _) => "0".to_owned(),
            (true, _, Tier::Hot) => "0 trades".to_owned(),
            (true, ..) => format!("at most {}, over {}", rows_of(tier, self.rows), self.span),
        };
        match self.unreported {
            Millis::ZERO => known,
            span => format!("{known}, and what was written in the {span} after its last report"),
        }
    }

    /// Returns the text for the audit chain.
    pub fn audited(&self, scope: &ScopeId) -> String {
        if scope.is_application() { NOT_TRACKED.to_owned() } else { self.to_string() }
    }
}

/// Names a number of a tier's rows, such as `12 candles`.
pub fn rows_of(tier: Tier, rows: u64) -> String {
    let unit = if tier == Tier::Warm { "candle" } else { "trade" };
    format!("{rows} {unit}{}", if rows == 1 { "" } else { "s" })
}

/// This text is hashed into the audit chain.
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.known, self.records) {
            (false, _) => return f.write_str("unknown"),
            (true, 0) => f.write_str("0")?,
            (true, records) => write!(
                f,
                "at most {} rows, {} (records {}–{}, {records})",
                self.rows, self.span, self.from_seq, self.to_seq
            )?,
        }
        match self.unreported {
            Millis::ZERO => Ok(()),
            span => write!(f, ", and what was written in the {span} after its last report"),
        }
    }
}

/// How much of what the old primary is known to have had a region is missing.
///
/// It freezes when the primary dies and shrinks as the tail is fetched.
pub fn behind(machine: &Machine, scope: &Scope, region: &RegionName) -> Loss {
    if scope.id.is_application() {
        return Loss::unknown();
    }
    if scope.history.is_empty() {
        return Loss::none();
    }
    let Some((_, has)) = machine.sink_of(region, &scope.id) else { return Loss::unknown() };
    // The last committed report of the holder, or any sink's copy that goes further.
    let known = scope.last_known.as_ref().map(|k| (k.end.seq, k.rows, k.sealed_at));
    let copies = scope
        .policy
        .members
        .iter()
        .filter(|member| *member != region)
        .filter_map(|member| machine.sink_of(member, &scope.id))
        .map(|(_, report)| (report.end.seq, report.rows, report.sealed_at));
    let Some((end, rows, sealed_at)) = known.into_iter().chain(copies).max() else {
        return Loss::unknown();
    };
    if end <= has.end.seq {
        return Loss::none();
    }
    Loss {
        known: true,
        records: end - has.end.seq,
        rows: rows.saturating_sub(has.rows),
        span: sealed_at.since(has.sealed_at),
        from_seq: has.end.seq + 1,
        to_seq: end,
        unreported: Millis::ZERO,
    }
}

/// What a move away from a holder that does not answer may cost: what it is known to have had, and
/// whatever it wrote between its last report and its deadline.
pub(super) fn at_risk(machine: &Machine, scope: &Scope, to: &RegionName) -> Loss {
    let loss = behind(machine, scope, to);
    let ttl = machine.timing().map(|timing| timing.ttl).unwrap_or_default();
    let unreported = if scope.history.is_empty() { Millis::ZERO } else { ttl };
    Loss { unreported, ..loss }
}

/// Age of a sink's newest data. The clock that stamped it is its writer's: corrected by what is measured of
/// it, and where that one is in quarantine the venue's time counts instead.
pub fn age(
    machine: &Machine,
    scope: &Scope,
    report: &ScopeReport,
    now: WallTime,
) -> Option<Millis> {
    if report.sealed_at.0 == 0 {
        return None;
    }
    let wrote = scope.history.iter().rev().find(|epoch| epoch.start.seq < report.end.seq);
    let writer = wrote.map(|epoch| &epoch.region);
    if writer.is_some_and(|region| machine.is_quarantined(region)) {
        return Some(now.since(report.watermark));
    }
    let session = writer.and_then(|region| machine.sink_of(region, &scope.id));
    let ahead = session.map_or(0, |(session, _)| session.report.clock_offset_ms);
    let age = i128::from(now.0) + i128::from(ahead) - i128::from(report.sealed_at.0);
    Some(Millis(u64::try_from(age.max(0)).unwrap_or(u64::MAX)))
}
