//! Sets of trade ids and of minutes. A feed without gaps needs only one interval.

use crate::model::Source;
use crate::range_set::{RangeSet, Span};
use cryptorun_core::types::market_time::Minute;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;

pub type IdSet = RangeSet<TradeId>;
pub type SourceIds = BTreeMap<Source, IdSet>;
pub type MinuteSet = RangeSet<Minute>;
pub type MinuteSpan = Span<Minute>;
