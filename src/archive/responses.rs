//! Response types of the workers' read API and import API.

pub use crate::imports::ImportStatus;

use crate::breaks::PriceBreak;
use crate::tables::candles::CandleOrigin;
use cryptorun_core::model::universe::UniverseSpan;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The origin and age of the rows in a response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataOrigin {
    /// The region of the worker that responded.
    pub region: RegionName,
    /// The state of this region's copy: `primary`, `replica`, `degraded` or `fork`. Describes the warm scope, or the cold scope
    /// if only tables were read.
    pub authority: String,
    /// The fencing token of the last record in the scope that was read.
    pub token: Token,
    /// The position of the last record in the scope that was read.
    pub position: Position,
    /// How old the data is: the time that has passed since `proven_to`.
    pub staleness: Millis,
    /// Every trade of the selected sources before this time is stored, is in the venue's candles, or is known to be lost.
    #[serde(default)]
    pub proven_to: Option<WallTime>,
    /// The worst quality within the selected sources and times.
    #[serde(default)]
    pub quality: Option<Quality>,
    /// Why the quality is not `proven`; otherwise empty.
    #[serde(default)]
    pub reason: String,
    /// The minutes whose candles are left out because they are damaged or were written with an untrusted (quarantined)
    /// clock. At most the first 1000 are listed.
    #[serde(default)]
    pub withheld: Vec<WithheldMinute>,
    /// The venue time up to which the feeds of all sources had been processed.
    pub watermark: WallTime,
    /// For candles and the latest factors, the end of the last minute that is finished for the whole scope.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_to: Option<WallTime>,
    /// The version of each history table that was available; empty if this worker has no tables for the caller.
    pub tables: BTreeMap<String, u64>,
    /// Reasons why the rows may mislead although each is right, such as a range that predates the recorded universe.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The price breaks among the rows, except those that a user has dismissed. No return across one is real.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub price_breaks: Vec<PriceBreak>,
}

/// A minute whose candle is not served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WithheldMinute {
    pub venue: String,
    pub symbol: String,
    /// The start of the minute.
    #[serde(with = "rfc3339")]
    #[cfg_attr(feature = "openapi", schema(value_type = String, format = DateTime))]
    pub time: WallTime,
}

/// A candle of any interval. Numbers are exact decimals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataCandle {
    pub venue: String,
    pub symbol: String,
    /// The length in its largest whole unit, such as `90m`, `4h` or `1w`.
    pub interval: String,
    /// The start of the interval.
    #[serde(with = "rfc3339")]
    #[cfg_attr(feature = "openapi", schema(value_type = String, format = DateTime))]
    pub time: WallTime,
    /// The price of the interval's first trade.
    pub open: String,
    pub high: String,
    pub low: String,
    /// The price of the interval's last trade.
    pub close: String,
    /// The traded quantity, in the base currency.
    pub volume: String,
    /// The traded value (price times quantity), in the quote currency. Null if a fetched or imported candle lacks it.
    pub quote_volume: Option<String>,
    /// The number of trades. Null if a fetched or imported candle lacks it.
    pub trades: Option<u64>,
    /// Whether the interval is over.
    pub closed: bool,
    /// Whether the candle is known to include every trade, which means that `quality` is `proven`.
    pub complete: bool,
    /// Grows when late trades or a proof change the closed candle.
    pub revision: u32,
    /// Whether the candle is proven to include every trade.
    #[serde(default)]
    pub quality: Option<Quality>,
    /// Why the quality is not `proven`; otherwise empty.
    #[serde(default)]
    pub reason: String,
    /// The part of `volume` that takers bought; null if it is not known.
    #[serde(default)]
    pub taker_buy_volume: Option<String>,
    /// Where the candle came from. A candle with parts of several origins has the one with the least authority.
    #[serde(default)]
    pub origin: CandleOrigin,
    /// Whether a price break lies between the previous candle's close and this one's.
    #[serde(default)]
    pub price_break: bool,
}

/// The response of `GET /v1/data/candles`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataCandles {
    #[serde(flatten)]
    pub origin: DataOrigin,
    /// The candles, in time order within each source.
    pub rows: Vec<DataCandle>,
}

/// One trade in a response of `GET /v1/data/trades`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataTrade {
    pub venue: String,
    pub symbol: String,
    /// The trade id that the venue assigned; null for an imported trade without one.
    pub id: Option<u64>,
    /// The time of the trade according to the venue, with microseconds.
    #[serde(with = "rfc3339")]
    #[cfg_attr(feature = "openapi", schema(value_type = String, format = DateTime))]
    pub time: WallTime,
    pub price: String,
    /// The quantity in the base currency.
    pub quantity: String,
    /// The side that took liquidity: `buy`, `sell` or `unknown`.
    pub taker: String,
}

/// The response of `GET /v1/data/trades`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataTrades {
    #[serde(flatten)]
    pub origin: DataOrigin,
    pub rows: Vec<DataTrade>,
}

/// The factors of one source at one time. A factor is null if its history is too short or an input is unknown or lost.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FactorRow {
    pub venue: String,
    pub symbol: String,
    /// The end of the last closed minute that is known.
    #[serde(with = "rfc3339")]
    #[cfg_attr(feature = "openapi", schema(value_type = String, format = DateTime))]
    pub as_of: WallTime,
    /// The last price before `as_of`.
    pub price: f64,
    /// The price divided by that of 1h earlier, minus 1.
    pub return_1h: Option<f64>,
    /// The price divided by that of 4h earlier, minus 1.
    pub return_4h: Option<f64>,
    /// The price divided by that of 12h earlier, minus 1.
    pub return_12h: Option<f64>,
    /// The price divided by that of 24h earlier, minus 1.
    pub return_24h: Option<f64>,
    /// The price divided by that of 7d earlier, minus 1.
    pub return_7d: Option<f64>,
    /// Wilder's RSI over 14 closed hours.
    pub rsi: Option<f64>,
    /// Wilder's average true range over 14 closed hours, in the quote currency.
    pub atr: Option<f64>,
    /// The volume-weighted average price of the last 24 closed hours.
    pub vwap: Option<f64>,
    /// The last closed hour's volume, divided by the mean of the 24 hours before it.
    pub relative_volume: Option<f64>,
    /// Whether the factors are based on complete data (`quality` is `proven`) and the pair is currently traded.
    pub complete: bool,
    /// The worst quality of the inputs, and `unknown` if `as_of` is old.
    #[serde(default)]
    pub quality: Option<Quality>,
    /// Why factors are null or not proven, such as `not recorded: return_24h, rsi`. Parts are separated by `; `.
    #[serde(default)]
    pub reason: String,
    /// How long ago the time is up to which the source's trades are known to be complete.
    #[serde(default)]
    pub staleness: Millis,
    /// The pair's status: `trading`; `halted` if the venue has suspended it, or has delisted a pair that the scope
    /// names; `delisted` if the venue has delisted a pair of a rule; `unfollowed` if the pair has left the scope; or
    /// `imported` if it has only imported or fetched history.
    #[serde(default)]
    pub status: String,
    /// The value traded in the last 24 closed hours, in the quote currency.
    #[serde(default)]
    pub turnover_24h: Option<f64>,
    /// The spread at `as_of`, in basis points of the mid price.
    #[serde(default)]
    pub spread_bps: Option<f64>,
    /// The mean spread of the 60 seconds before `as_of`.
    #[serde(default)]
    pub spread_mean_bps: Option<f64>,
    /// The value of the bids within 0.5 % of the mid price at `as_of`, in the quote currency.
    #[serde(default)]
    pub bid_depth_0_5: Option<f64>,
    /// The value of the asks within 0.5 % of the mid price at `as_of`, in the quote currency.
    #[serde(default)]
    pub ask_depth_0_5: Option<f64>,
    /// The value of the bids within 1 % of the mid price at `as_of`, in the quote currency.
    #[serde(default)]
    pub bid_depth_1: Option<f64>,
    /// The value of the asks within 1 % of the mid price at `as_of`, in the quote currency.
    #[serde(default)]
    pub ask_depth_1: Option<f64>,
    /// The value of the bids within 2 % of the mid price at `as_of`, in the quote currency.
    #[serde(default)]
    pub bid_depth_2: Option<f64>,
    /// The value of the asks within 2 % of the mid price at `as_of`, in the quote currency.
    #[serde(default)]
    pub ask_depth_2: Option<f64>,
    /// Whether the book reached 0.5 % on both sides. If not, the depths are lower bounds.
    #[serde(default)]
    pub depth_complete_0_5: Option<bool>,
    /// Whether the book reached 1 % on both sides. If not, the depths are lower bounds.
    #[serde(default)]
    pub depth_complete_1: Option<bool>,
    /// Whether the book reached 2 % on both sides. If not, the depths are lower bounds.
    #[serde(default)]
    pub depth_complete_2: Option<bool>,
    /// The time of the last trade, even after `as_of`. For a past time or a pair that is not recorded, the start of the
    /// last minute with a trade, or of a longer candle if no finer one is stored.
    #[serde(default, with = "rfc3339::optional")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>, format = DateTime))]
    pub last_trade: Option<WallTime>,
    /// The origin with the least authority among the candles that the factors were computed from.
    #[serde(default)]
    pub origin: CandleOrigin,
    /// For a past time, whether an input was stored or changed later, so that the row may differ from the one that was
    /// served then.
    #[serde(default)]
    pub revised: bool,
    /// The requested time, or for the latest factors the time of the response.
    #[serde(default, with = "rfc3339::optional")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>, format = DateTime))]
    pub time: Option<WallTime>,
    /// Whether the scope followed the pair at `time`; null if its pairs were not recorded then.
    #[serde(default)]
    pub in_universe: Option<bool>,
    /// Whether the row describes the market at `time`, and so is ranked. Other rows follow the current ones.
    #[serde(default)]
    pub current: Option<bool>,
    /// For a past time, when the minute before `as_of` was written as closed. No scan showed the row earlier. Null for
    /// fetched and imported history, and after seven days.
    #[serde(default, with = "rfc3339::optional")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>, format = DateTime))]
    pub known_at: Option<WallTime>,
    /// The price divided by that of 5m earlier, minus 1.
    #[serde(default)]
    pub return_5m: Option<f64>,
    /// The price divided by that of 15m earlier, minus 1.
    #[serde(default)]
    pub return_15m: Option<f64>,
    /// The volume of the 15 minutes before `as_of`, divided by the mean of such spans in the 24 full hours before them.
    #[serde(default)]
    pub relative_volume_15m: Option<f64>,
    /// The volume of the 60 minutes before `as_of`, divided by the mean of the 24 full hours before them.
    #[serde(default)]
    pub relative_volume_1h: Option<f64>,
    /// The funding rate per hour of the pair's perpetual contracts, as the median of the venues.
    #[serde(default)]
    pub funding_rate: Option<f64>,
    /// The median of the venues' z-scores of that rate against their last 30 days.
    #[serde(default)]
    pub funding_z: Option<f64>,
    /// The number of venues with a recent rate.
    #[serde(default)]
    pub funding_venues: u64,
    /// The contracts' open interest in the base currency, divided by that of 24h earlier, minus 1.
    #[serde(default)]
    pub open_interest_change_24h: Option<f64>,
    /// Whether `in_universe` was not recorded, but reconstructed from stored turnover.
    #[serde(default)]
    pub reconstructed: bool,
    #[serde(flatten)]
    pub qualities: FactorQualities,
}

/// The quality of each factor's own inputs. All are `unknown` or worse if `as_of` is old.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FactorQualities {
    pub price_quality: Option<Quality>,
    pub return_1h_quality: Option<Quality>,
    pub return_4h_quality: Option<Quality>,
    pub return_12h_quality: Option<Quality>,
    pub return_24h_quality: Option<Quality>,
    pub return_7d_quality: Option<Quality>,
    pub rsi_quality: Option<Quality>,
    pub atr_quality: Option<Quality>,
    pub vwap_quality: Option<Quality>,
    pub relative_volume_quality: Option<Quality>,
    pub turnover_24h_quality: Option<Quality>,
    pub return_5m_quality: Option<Quality>,
    pub return_15m_quality: Option<Quality>,
    pub relative_volume_15m_quality: Option<Quality>,
    pub relative_volume_1h_quality: Option<Quality>,
}

impl FactorQualities {
    pub fn each_mut(&mut self) -> [&mut Option<Quality>; 15] {
        [
            &mut self.price_quality,
            &mut self.return_1h_quality,
            &mut self.return_4h_quality,
            &mut self.return_12h_quality,
            &mut self.return_24h_quality,
            &mut self.return_7d_quality,
            &mut self.rsi_quality,
            &mut self.atr_quality,
            &mut self.vwap_quality,
            &mut self.relative_volume_quality,
            &mut self.turnover_24h_quality,
            &mut self.return_5m_quality,
            &mut self.return_15m_quality,
            &mut self.relative_volume_15m_quality,
            &mut self.relative_volume_1h_quality,
        ]
    }
}

impl FactorRow {
    /// Returns the parts of `reason`: the name of each reason, with the factors that it concerns.
    pub fn doubts(&self) -> impl Iterator<Item = (&str, Vec<&str>)> + Clone {
        let parts = self.reason.split("; ").filter_map(|part| part.split_once(": "));
        parts.map(|(reason, factors)| (reason, factors.split(", ").collect()))
    }

    /// Returns whether the row is ranked.
    pub fn is_current(&self) -> bool {
        self.current != Some(false)
    }

    /// Returns how long before the row's `time` its last trade was.
    pub fn last_trade_age(&self) -> Option<Millis> {
        Some(self.time.unwrap_or(self.as_of).since(self.last_trade?))
    }
}

/// The response of `GET /v1/data/factors`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataFactors {
    #[serde(flatten)]
    pub origin: DataOrigin,
    /// One row per source, in the requested sort order.
    pub rows: Vec<FactorRow>,
}

/// The response of `GET /v1/data/universe`: the membership before it was recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReconstructedUniverse {
    /// A span without `ended_by` ends where the record begins.
    pub spans: Vec<UniverseSpan>,
    pub warnings: Vec<String>,
}

/// The response of `POST /v1/cold/imports/finish` and `/revert`. Each request does a limited part of the work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ImportProgress {
    /// False if work remains, in which case the client must repeat the request.
    pub done: bool,
}

/// Serializes a row's time as RFC 3339 text, as in CSV.
mod rfc3339 {
    use cryptorun_core::types::time::WallTime;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(at: &WallTime, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(at)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<WallTime, D::Error> {
        WallTime::parse(&String::deserialize(from)?).map_err(D::Error::custom)
    }

    pub mod optional {
        use super::{Deserialize, Deserializer, Error, Serializer, WallTime};
        use serde::Serialize;

        pub fn serialize<S: Serializer>(at: &Option<WallTime>, to: S) -> Result<S::Ok, S::Error> {
            at.map(|at| at.to_string()).serialize(to)
        }

        pub fn deserialize<'de, D: Deserializer<'de>>(
            from: D,
        ) -> Result<Option<WallTime>, D::Error> {
            let text = Option::<String>::deserialize(from)?;
            text.map(|it| WallTime::parse(&it).map_err(D::Error::custom)).transpose()
        }
    }
}
