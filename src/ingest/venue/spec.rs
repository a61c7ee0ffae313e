//! Everything that differs between venues, as one value per venue. Each venue's `spec.rs` has its values.

use super::VenueAdapter;
use crate::candles::{CandleApi, CandleOffer};
use crate::model::{Symbol, VenueId};
use crate::tickers::TickerApi;
use cryptorun_core::types::market_time::Micros;

pub struct VenueSpec {
    /// The venue's name in messages.
    pub title: &'static str,
    pub ws_url: &'static str,
    pub rest_url: &'static str,
    /// The currencies in which the venue may quote its dollar pairs, the expected one first.
    pub dollar_quotes: &'static [&'static str],
    /// The values of the setting `depth`; empty if the venue's books have no choice of depth.
    pub book_depths: &'static [u16],
    /// By how much a trade's timestamp may differ between the WebSocket stream and REST.
    pub time_tolerance_us: Micros,
    /// How long after a pair's last trade its delisting can be told from a suspension.
    pub delisting_delay_us: Micros,
    /// Of two venues whose prices are equally good, the one with the lower number is preferred.
    pub priority: u8,
    /// The advice for a user who asks for earlier trades than REST lists, if the venue has another source of them.
    pub earlier_trades_advice: Option<&'static str>,
    pub candle_offer: CandleOffer,
    /// The connections that a pair needs, first the one that carries trades.
    pub(crate) connections: &'static [ConnectionKind],
    pub(crate) candle_api: CandleApi,
    pub(crate) ticker_api: TickerApi,
}

impl VenueSpec {
    /// Returns the one of [`Self::dollar_quotes`] in which most of the venue's `pairs` are quoted, if any is.
    pub fn dollar_quote<'a>(
        &self,
        pairs: impl Iterator<Item = &'a Symbol> + Clone,
    ) -> Option<&'static str> {
        let count = |quote: &&str| pairs.clone().filter(|it| it.quote() == *quote).count();
        self.dollar_quotes.iter().copied().filter(|it| count(it) > 0).max_by_key(count)
    }
}

pub(crate) struct ConnectionKind {
    /// The path below the WebSocket address, which may be empty.
    pub path: &'static str,
    pub new_adapter: fn() -> Box<dyn VenueAdapter>,
}

macro_rules! venue_specs {
    ($($variant:ident $code:literal $name:literal $($spec:ident)::+;)*) => {
        impl VenueId {
            pub fn spec(self) -> &'static VenueSpec {
                match self {
                    $(Self::$variant => &super::$($spec)::+,)*
                }
            }
        }
    };
}
cryptorun_core::with_venues!(venue_specs);
