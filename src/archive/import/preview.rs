//! A file's first and last row as they would be stored, formatted for display.

use crate::file::SCALE;
use crate::tables::candles::TableCandle;
use crate::tables::trades::TableTrade;
use cryptorun_core::types::decimal::render;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use serde::Serialize;
use std::fmt;

#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum RowPreview {
    Trade {
        source: String,
        /// The trade id; `None` if it is derived from the time.
        id: Option<TradeId>,
        time: String,
        price: String,
        quantity: String,
        taker: &'static str,
    },
    Candle {
        source: String,
        time: String,
        open: String,
        high: String,
        low: String,
        close: String,
        volume: String,
    },
}

impl RowPreview {
    pub fn of_trade(trade: &TableTrade, is_numbered: bool) -> Self {
        Self::Trade {
            source: trade.source(),
            id: is_numbered.then_some(trade.id),
            time: time(trade.at_us),
            price: format_amount(trade.price),
            quantity: format_amount(trade.quantity),
            taker: trade.taker.as_str(),
        }
    }

    pub fn of_candle(candle: &TableCandle) -> Self {
        let [open, high, low, close, volume] =
            [candle.open, candle.high, candle.low, candle.close, candle.volume].map(format_amount);
        Self::Candle {
            source: candle.source(),
            time: time(candle.open_us),
            open,
            high,
            low,
            close,
            volume,
        }
    }
}

impl fmt::Display for RowPreview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Trade { source, id, time, price, quantity, taker } => {
                let id = id.map_or("no number".to_owned(), |id| format!("number {id}"));
                write!(
                    f,
                    "{time}  {source}  price {price}, quantity {quantity}, taker {taker}, {id}"
                )
            }
            Self::Candle { source, time, open, high, low, close, volume } => {
                write!(
                    f,
                    "{time}  {source}  open {open}, high {high}, low {low}, close {close}, volume {volume}"
                )
            }
        }
    }
}

fn time(at_us: Micros) -> String {
    let second = at_us.floor(Micros::SECOND).wall().to_string();
    match at_us % Micros::SECOND {
        Micros::ZERO => second,
        part => {
            let part = format!("{part:06}");
            format!("{}.{}Z", second.trim_end_matches('Z'), part.trim_end_matches('0'))
        }
    }
}

/// Formats an amount without trailing zeros.
fn format_amount(value: i128) -> String {
    render(value, SCALE).trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_as_they_are_stored() {
        assert_eq!(format_amount(45_281_100_000_000_000_000_000), "45281.1");
        assert_eq!(
            (format_amount(5), format_amount(0)),
            ("0.000000000000000005".to_owned(), "0".to_owned())
        );
        assert_eq!(time(Micros(1_767_323_045_000_000)), "2026-01-02T03:04:05Z");
        assert_eq!(time(Micros(1_767_323_045_012_300)), "2026-01-02T03:04:05.0123Z");
    }
}
