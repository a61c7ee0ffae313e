//! Resolves conflicts in which two regions have different trades with the same id.

use crate::ingest::decimal::render;
use crate::ingest::model::{IdRange, Trade};
use crate::scope::conflict::{self, Decider};
use crate::tiers::hot::HotTier;
use cryptorun_archive::export::text::format_time_micros;
use cryptorun_core::types::region::RegionName;

/// A description of a conflict between two versions of a trade. It may be shown only where the trades themselves may be
/// shown.
pub type ConflictDescription = String;

/// The rule that chooses between two versions of a trade when the venue's history does not settle the conflict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ConflictPolicy {
    #[default]
    TimestampWins,
    /// The named region's version of the trade wins. Between two other regions, the version with the later time wins.
    PrimaryRegionWins(RegionName),
    /// Neither version wins; both are kept for review.
    ManualReview,
}

pub struct Resolution {
    /// The winning version; `None` if each region keeps its own.
    pub winner: Option<Trade>,
    pub conflict: ConflictDescription,
}

/// Returns whether two trades are equal, ignoring decimal scale and within the venue's time precision.
pub fn is_same_trade(a: &Trade, b: &Trade) -> bool {
    let equal = |a: i64, a_scale: u8, b: i64, b_scale: u8| {
        let scale = a_scale.max(b_scale);
        let to = |number: i64, of: u8| {
            i128::from(number).checked_mul(10i128.checked_pow(u32::from(scale - of))?)
        };
        to(a, a_scale) == to(b, b_scale)
    };
    let price = equal(a.price, a.price_scale, b.price, b.price_scale);
    let qty = equal(a.qty, a.qty_scale, b.qty, b.qty_scale);
    let time = a.at_us.abs_diff(b.at_us) <= a.source.venue.spec().time_tolerance_us;
    price && qty && time && a.taker == b.taker
}

impl HotTier {
    /// Chooses the version that the venue lists, or else applies the policy, and records the conflict.
    pub(super) async fn resolve_conflict(
        &self,
        own: Trade,
        other: Trade,
        region: &RegionName,
    ) -> Resolution {
        let (source, id, here) = (&own.source, own.id, &self.config.region);
        let times_us = own.at_us.min(other.at_us)..=own.at_us.max(other.at_us);
        let ids = IdRange { first: id, last: id };
        let listed = self.config.history.trades_by_id(source, ids, times_us).await;
        let listed = listed.map(|listed| listed.trades.into_iter().next()).unwrap_or_else(|why| {
            tracing::warn!(%source, %id, why = why.to_string(), "the venue's history does not have this trade");
            None
        });
        let (decided_by, kept, by) = match (listed, &self.config.conflict_policy) {
            (Some(listed), _) => (Decider::Venue, listed, "the venue lists"),
            (None, ConflictPolicy::ManualReview) => (Decider::ManualReview, own.clone(), ""),
            (None, ConflictPolicy::PrimaryRegionWins(primary))
                if [here, region].contains(&primary) =>
            {
                let kept = if primary == here { &own } else { &other };
                (Decider::PrimaryRegion, kept.clone(), "the primary region's counts:")
            }
            (None, _) => {
                let later = if is_later(&other, &own) { &other } else { &own };
                (Decider::Timestamp, later.clone(), "the later one counts:")
            }
        };
        let winner = Some(kept.clone()).filter(|_| decided_by != Decider::ManualReview);
        let outcome = winner.as_ref().map_or("both are kept for review".to_owned(), |it| {
            format!("{by} {}", format_trade(it))
        });
        let [ours, theirs] = [&own, &other].map(format_trade);
        let conflict =
            format!("{source} {id} is {ours} in {here} and {theirs} in {region}; {outcome}");
        let other = if is_same_trade(&kept, &other) { own } else { other };
        let found_at = self.config.session.cluster_time();
        self.ledger.add_conflict(conflict::Conflict { kept, other, decided_by, found_at });
        self.difference_found.notify_one();
        Resolution { winner, conflict }
    }
}

/// Returns whether `a` is later than `b`. Ties are broken by content, so that all regions agree.
fn is_later(a: &Trade, b: &Trade) -> bool {
    let key = |trade: &Trade| (trade.at_us, trade.price, trade.qty, trade.taker);
    key(a) > key(b)
}

fn format_trade(trade: &Trade) -> String {
    let (price, qty) =
        (render(trade.price.into(), trade.price_scale), render(trade.qty.into(), trade.qty_scale));
    format!("{} {qty} at {price}, {}", trade.taker.as_str(), format_time_micros(trade.at_us))
}
