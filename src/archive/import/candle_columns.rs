//! Recognises the columns of candles that a header does not name plainly, or that have no header.

use super::ImportError;
use super::columns::ColumnRole::{
    self, Close, CloseTime, High, Low, Open, QuoteVolume, TakerBuyVolume, Time, Trades, Volume,
};
use super::numbers::{DecimalSign, ExactDecimal};
use cryptorun_core::types::symbol::Symbol;
use std::collections::BTreeMap;

type PriceOrder = [ColumnRole; 4];

/// The orders in which the four prices follow the time: the usual one, Coinbase's, and that of Bitfinex and KuCoin.
/// Prices that fit the usual order and another one mean the same candle in both.
const PRICE_ORDERS: [PriceOrder; 3] =
    [ColumnRole::CANDLE_PRICES, [Low, High, Open, Close], [Open, Close, High, Low]];
/// The columns after the prices in Binance's klines.
const BINANCE_ROLES: [ColumnRole; 5] = [Volume, CloseTime, QuoteVolume, Trades, TakerBuyVolume];
/// The names of a volume that do not say which currency it counts.
const PLAIN_VOLUME_NAMES: [&str; 2] = ["volume", "vol"];
/// The ratio of high to low above which four numbers are not taken for the prices of a typical candle.
const PRICE_RANGE_MAX: i128 = 10;

/// Adds the roles that a header implies: volumes that are named after their currency, such as `Volume BTC`, and the
/// time in pandas' unnamed index. A volume that names the base asset replaces any other.
pub(super) fn add_implied_roles(
    indexes: &mut BTreeMap<ColumnRole, usize>,
    plain_names: &[String],
    pair: Option<&Symbol>,
) {
    for (column, name) in plain_names.iter().enumerate() {
        let currency = PLAIN_VOLUME_NAMES
            .iter()
            .find_map(|it| name.strip_prefix(it).or_else(|| name.strip_suffix(it)));
        let means = |base: &str, quote: &str| {
            let named = format!("{base}/{quote}").to_ascii_uppercase().parse::<Symbol>().ok();
            named
                .zip(pair)
                .is_some_and(|(named, pair)| named.as_str().eq_ignore_ascii_case(pair.as_str()))
        };
        let role = match (currency, pair) {
            _ if indexes.values().any(|known| *known == column) => continue,
            _ if column == 0 && name.is_empty() && !indexes.contains_key(&CloseTime) => Time,
            (Some(currency), Some(pair)) if means(currency, pair.quote()) => {
                indexes.insert(Volume, column);
                continue;
            }
            (Some(currency), Some(pair)) if means(pair.base(), currency) => QuoteVolume,
            // The rows will be refused for their unknown pair, which is the more helpful error.
            (Some(_), None) => Volume,
            _ => continue,
        };
        indexes.entry(role).or_insert(column);
    }
}

/// Returns the order in which columns 2 to 5 are the prices of a candle in most rows, or `None` if the rows are no
/// candles.
pub(super) fn price_order(rows: &[Vec<String>]) -> Option<PriceOrder> {
    let prices: Vec<[i128; 4]> = rows.iter().filter_map(|row| prices_of(row)).collect();
    let fitting = |order: &PriceOrder| {
        let at = |role| order.iter().position(|it| *it == role).unwrap_or(0);
        let fits = |row: &&[i128; 4]| {
            let (low, high) = (row[at(Low)], row[at(High)]);
            low > 0
                && high / PRICE_RANGE_MAX <= low
                && row.iter().all(|it| (low..=high).contains(it))
        };
        prices.iter().filter(fits).count()
    };
    // Among equals, `max_by_key` returns the last.
    let best = PRICE_ORDERS.into_iter().rev().max_by_key(fitting)?;
    (!prices.is_empty() && fitting(&best) * 2 >= prices.len()).then_some(best)
}

/// Returns the roles of a file without a header, if it has the layout of ccxt and freqtrade, of Kraken's OHLCVT or of
/// Binance's klines. `width` is its number of columns.
pub(super) fn known_layout(
    rows: &[Vec<String>],
    width: usize,
    order: PriceOrder,
) -> Result<BTreeMap<ColumnRole, usize>, ImportError> {
    let digits_in = |column: usize, lengths: &[usize]| {
        let fits = |cell: &&String| {
            // A data frame with a missing value saves whole numbers as floats.
            let (whole, fraction) = cell.split_once('.').unwrap_or((cell, ""));
            lengths.contains(&whole.len())
                && whole.bytes().all(|it| it.is_ascii_digit())
                && fraction.bytes().all(|it| it == b'0')
        };
        rows.iter().filter_map(|row| row.get(column)).filter(fits).count() * 10 >= rows.len() * 9
    };
    let in_order = |order: PriceOrder| order.map(ColumnRole::as_str).join(",");
    let others: &[ColumnRole] = match width {
        _ if order != ColumnRole::CANDLE_PRICES => {
            let reason =
                "it has no header, and its prices are not in the order open, high, low, close";
            let hint = format!(
                "if this order is right, specify it: --columns time,{},volume",
                in_order(order)
            );
            return Err(ImportError::for_whole_file(reason).hint(hint));
        }
        6 if has_close_before_open(rows) => {
            let reason =
                "it has no header, and column 2 looks like the close and column 5 like the open";
            let hint = "specify the order: --columns time,close,high,low,open,volume";
            return Err(ImportError::for_whole_file(reason).hint(hint));
        }
        6 => &[Volume],
        7 if digits_in(0, &[10]) && digits_in(6, &[1, 2, 3, 4, 5, 6, 7]) => &[Volume, Trades],
        11..=12 if digits_in(6, &[13, 16]) => &BINANCE_ROLES,
        _ => {
            let reason = format!(
                "it has no header, and nothing says which of its {width} columns is the volume"
            );
            let hint = format!(
                "name the columns, where each ? is volume, quote_volume, trades, or - to ignore it: --columns time,{}{}",
                in_order(order),
                ",?".repeat(width.saturating_sub(5))
            );
            return Err(ImportError::for_whole_file(reason).hint(hint));
        }
    };
    Ok([Time].iter().chain(&order).chain(others).copied().zip(0..).collect())
}

fn prices_of(row: &[String]) -> Option<[i128; 4]> {
    let number = |column: usize| {
        let read = |sign| ExactDecimal::read_amount(&row[column], sign).ok();
        read(DecimalSign::Point).or_else(|| read(DecimalSign::Comma))?.to_table_units()
    };
    row.get(5)?;
    Some([number(1)?, number(2)?, number(3)?, number(4)?])
}

/// Returns whether nearly every candle begins nearer to the end of the one before it if open and close are exchanged.
fn has_close_before_open(rows: &[Vec<String>]) -> bool {
    // Numbers and dates that begin with the year sort as text.
    let is_sortable = |time: &&String| time.bytes().take(4).all(|it| it.is_ascii_digit());
    let dated =
        rows.iter().filter_map(|row| Some((row.first().filter(is_sortable)?, prices_of(row)?)));
    let in_time_order: Vec<[i128; 4]> = dated.collect::<BTreeMap<_, _>>().into_values().collect();
    let (mut usual, mut exchanged) = (0, 0);
    for two in in_time_order.windows(2) {
        let (usual_jump, exchanged_jump) =
            (two[1][0].abs_diff(two[0][3]), two[1][3].abs_diff(two[0][0]));
        usual += usize::from(usual_jump < exchanged_jump);
        exchanged += usize::from(exchanged_jump < usual_jump);
    }
    exchanged >= 10 + 4 * usual
}
