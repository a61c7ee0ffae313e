//! Two regions have different trades under one id: which of them counts.

use crate::hot::Hot;
use crate::ingest::decimal::render;
use crate::ingest::model::Trade;
use cryptorun_core::region::RegionName;
use cryptorun_core::time::WallTime;
use std::collections::BTreeSet;

/// What was found, in words that may be told everywhere that the trades may be.
pub type Conflict = String;

pub struct Resolution {
    pub leads: Trade,
    pub conflict: Conflict,
}

/// Whether they say the same, with however many decimals.
pub fn is_same(a: &Trade, b: &Trade) -> bool {
    let equal = |a: i64, a_scale: u8, b: i64, b_scale: u8| {
        let scale = a_scale.max(b_scale);
        let to = |number: i64, of: u8| {
            i128::from(number).checked_mul(10i128.checked_pow(u32::from(scale - of))?)
        };
        to(a, a_scale) == to(b, b_scale)
    };
    let price = equal(a.price, a.price_scale, b.price, b.price_scale);
    let qty = equal(a.qty, a.qty_scale, b.qty, b.qty_scale);
    price && qty && (a.taker, a.at_us) == (b.taker, b.at_us)
}

impl Hot {
    /// What the venue lists counts; where it lists neither, the later one.
    pub(super) async fn settle(&self, own: Trade, other: Trade, region: &RegionName) -> Resolution {
        let mut listed = None;
        for at_us in BTreeSet::from([own.at_us, other.at_us]) {
            let found =
                self.parts.history.trades(&own.source, at_us, at_us.saturating_add(1)).await;
            match found {
                Ok(found) => listed = listed.or(found.into_iter().find(|it| it.id == own.id)),
                Err(why) => {
                    tracing::warn!(source = %own.source, id = own.id, why, "the venue does not say which trade it was");
                }
            }
        }
        let by = if listed.is_some() { "the venue lists" } else { "the later one counts:" };
        let later = if is_later(&other, &own) { &other } else { &own };
        let leads = listed.unwrap_or_else(|| later.clone());
        let (source, id, here) = (&own.source, own.id, &self.parts.region);
        let conflict = format!(
            "{source} {id} is {} in {here} and {} in {region}; {by} {}",
            shown(&own),
            shown(&other),
            shown(&leads)
        );
        Resolution { leads, conflict }
    }
}

/// The same whoever asks.
fn is_later(a: &Trade, b: &Trade) -> bool {
    let key = |trade: &Trade| (trade.at_us, trade.price, trade.qty, trade.taker);
    key(a) > key(b)
}

fn shown(trade: &Trade) -> String {
    let (price, qty) =
        (render(trade.price.into(), trade.price_scale), render(trade.qty.into(), trade.qty_scale));
    format!("{} {qty} at {price}, {}", trade.taker.as_str(), WallTime(trade.at_us / 1000))
}
