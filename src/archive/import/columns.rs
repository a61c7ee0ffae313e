//! Assigns roles to a file's columns: by header name, by the `--columns` option, or by the known layout of a headerless
//! download.

use super::{ImportError, candle_columns, quoted};
use crate::InvalidOption;
use crate::tables::trades::Taker;
use cryptorun_core::types::symbol::Symbol;
use serde::Serialize;
use std::collections::BTreeMap;
use std::str::FromStr;

/// The content of a file's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RowKind {
    Trades,
    Candles,
}

impl RowKind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Trades => "trades",
            Self::Candles => "candles",
        }
    }
}

/// The field of a trade or a candle that a column contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ColumnRole {
    Id,
    /// The date, if the time of day is in a separate column.
    Date,
    /// The time of a trade, or the start of a candle.
    Time,
    Price,
    Quantity,
    Side,
    /// Binance's `isBuyerMaker` flag: true if the taker sold.
    BuyerMaker,
    Venue,
    Symbol,
    Open,
    High,
    Low,
    Close,
    Volume,
    QuoteVolume,
    Trades,
    TakerBuyVolume,
    CloseTime,
    Interval,
    /// A flag that is false for an unfinished candle.
    Closed,
    /// The volume-weighted mean price, by which a quote volume is converted.
    Vwap,
}

impl ColumnRole {
    pub const ALL: [Self; 21] = [
        Self::Id,
        Self::Date,
        Self::Time,
        Self::Price,
        Self::Quantity,
        Self::Side,
        Self::BuyerMaker,
        Self::Venue,
        Self::Symbol,
        Self::Open,
        Self::High,
        Self::Low,
        Self::Close,
        Self::Volume,
        Self::QuoteVolume,
        Self::Trades,
        Self::TakerBuyVolume,
        Self::CloseTime,
        Self::Interval,
        Self::Closed,
        Self::Vwap,
    ];
    /// The roles whose cells show the file's decimal separator.
    pub(super) const AMOUNTS: [Self; 7] =
        [Self::Price, Self::Quantity, Self::Open, Self::High, Self::Low, Self::Close, Self::Volume];
    pub(super) const CANDLE_PRICES: [Self; 4] = [Self::Open, Self::High, Self::Low, Self::Close];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Id => "id",
            Self::Date => "date",
            Self::Time => "time",
            Self::Price => "price",
            Self::Quantity => "quantity",
            Self::Side => "side",
            Self::BuyerMaker => "buyer_maker",
            Self::Venue => "venue",
            Self::Symbol => "symbol",
            Self::Open => "open",
            Self::High => "high",
            Self::Low => "low",
            Self::Close => "close",
            Self::Volume => "volume",
            Self::QuoteVolume => "quote_volume",
            Self::Trades => "trades",
            Self::TakerBuyVolume => "taker_buy_volume",
            Self::CloseTime => "close_time",
            Self::Interval => "interval",
            Self::Closed => "closed",
            Self::Vwap => "vwap",
        }
    }

    fn belongs_to(self, kind: RowKind) -> bool {
        match self {
            Self::Date | Self::Time | Self::Venue | Self::Symbol => true,
            Self::Id | Self::Price | Self::Quantity | Self::Side | Self::BuyerMaker => {
                kind == RowKind::Trades
            }
            _ => kind == RowKind::Candles,
        }
    }

    /// Returns the known header names of this role, in lower case and without punctuation, best match first.
    fn header_names(self, kind: RowKind) -> impl Iterator<Item = &'static str> {
        let names = match self {
            Self::Id => "tradeid aggtradeid aggregatetradeid tid id",
            Self::Date => "date day",
            Self::Time if kind == RowKind::Candles => {
                "opentime opentimestamp opentimems timeperiodstart timeopen starttime start opendate timestamp \
                 unixtimestamp unixtime unix timestampms timems datetime datetimeutc timeutc gmttime localtime \
                 mts ts time date t indexlevel0"
            }
            Self::Time => {
                "timestamp exchangetimestamp unixtimestamp unixtime unix transacttime tradetime \
                 executedat createdat createdtime timestampms timems datetime mts ts time date"
            }
            Self::Price => "price tradeprice px rate",
            Self::Quantity => {
                "quantity qty amount size volume vol sz baseqty basequantity baseamount basevolume"
            }
            Self::Side => "takerside taker takerorderside aggressorside side direction type",
            Self::BuyerMaker => "isbuyermaker buyermaker",
            Self::Venue => "venue exchange",
            Self::Symbol => {
                "symbol pair currencypair instrument instrumentid instrumentname instid productid \
                 market ticker"
            }
            Self::Open => "open openprice priceopen openingprice o",
            Self::High => "high highprice pricehigh highestprice h",
            Self::Low => "low lowprice pricelow lowestprice l",
            Self::Close => "close closeprice priceclose closingprice c",
            Self::Volume => {
                "basevolume volumebase baseassetvolume volumefrom volumetraded volume vol v"
            }
            Self::QuoteVolume => {
                "quotevolume volumequote quoteassetvolume volumeto volumecurrency volccyquote turnover"
            }
            Self::Trades => "trades numberoftrades numtrades tradecount tradescount count",
            Self::TakerBuyVolume => {
                "takerbuyvolume takerbuybasevolume takerbuybaseassetvolume takerbuybase"
            }
            Self::CloseTime => {
                "closetime closetimestamp closetimems timeperiodend timeclose endtime end"
            }
            Self::Interval => "interval timeframe",
            Self::Closed => "closed isclosed confirm",
            Self::Vwap => "vwap weightedprice weightedaverage vw",
        };
        names.split(' ')
    }
}

impl FromStr for ColumnRole {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        let known = || Self::ALL.map(Self::as_str).join(", ");
        let found = Self::ALL.into_iter().find(|role| role.as_str() == text.trim());
        found.ok_or_else(|| InvalidOption(format!("{} is none of {}", quoted(text), known())))
    }
}

/// The value of the `--columns` option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnOverrides {
    /// Roles by position, starting at the first column: `time,price,-,quantity`.
    InOrder(Vec<Option<ColumnRole>>),
    /// Roles for columns that are given by name or number: `price=Kurs,quantity=4`. `-` means no column.
    Named(Vec<(ColumnRole, String)>),
}

impl ColumnOverrides {
    fn roles(&self) -> Vec<ColumnRole> {
        match self {
            Self::InOrder(roles) => roles.iter().flatten().copied().collect(),
            Self::Named(roles) => roles.iter().map(|(role, _)| *role).collect(),
        }
    }
}

impl FromStr for ColumnOverrides {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        let parts = || text.split(',').map(str::trim);
        if !text.contains('=') {
            let role = |part: &str| (part != "-").then(|| part.parse()).transpose();
            return Ok(Self::InOrder(parts().map(role).collect::<Result<_, _>>()?));
        }
        let named = parts().map(|part| {
            let unnamed = || InvalidOption(format!("{} names no column", quoted(part)));
            let (role, column) = part.split_once('=').ok_or_else(unnamed)?;
            Ok::<_, InvalidOption>((role.parse()?, column.trim().to_owned()))
        });
        Ok(Self::Named(named.collect::<Result<_, _>>()?))
    }
}

/// Whether the side column gives the taker's or the maker's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SidePerspective {
    Taker,
    Maker,
}

impl FromStr for SidePerspective {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        match text {
            "taker" => Ok(Self::Taker),
            "maker" => Ok(Self::Maker),
            _ => Err(InvalidOption("write taker or maker".to_owned())),
        }
    }
}

/// Maps each [`ColumnRole`] to the zero-based index of the file's column that holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Columns {
    pub kind: RowKind,
    pub indexes: BTreeMap<ColumnRole, usize>,
    /// Whether the file is Binance's list of individual fills, whose ids differ from those of aggregated trades.
    pub has_individual_fills: bool,
}

const TRADE_COLUMNS_HINT: &str = "name the columns with --columns, as ROLE=NAME or in the file's order with - for those to \
    ignore; trades need time, price and quantity, and candles need time, open, high, low, close and volume";
const CANDLE_COLUMNS_HINT: &str = "name the columns with --columns, as ROLE=NAME or in the file's order with - for those to \
    ignore; candles need time, open, high, low, close and volume";

impl Columns {
    /// Detects the columns of a table with a header. `rows` are its first data rows, and `pair_of` returns the pair
    /// of a row with the given symbol cell.
    pub(super) fn from_header(
        names: &[String],
        rows: &[Vec<String>],
        overrides: Option<&ColumnOverrides>,
        pair_of: &dyn Fn(Option<&str>) -> Option<Symbol>,
    ) -> Result<Self, ImportError> {
        let plain: Vec<String> = names.iter().map(|name| normalize_name(name)).collect();
        let first = rows.first().map_or(&[][..], Vec::as_slice);
        let has = |name: &str| plain.iter().any(|it| it == name);
        let prices = ColumnRole::CANDLE_PRICES.into_iter();
        let named_prices = prices.filter(|role| role.header_names(RowKind::Candles).any(has));
        let kind = choose_kind(named_prices.count() >= 3, overrides)?;
        let mut indexes = BTreeMap::new();
        for role in ColumnRole::ALL.into_iter().filter(|role| role.belongs_to(kind)) {
            let column_of = |name| plain.iter().position(|it| it == name);
            let found: Vec<usize> = role.header_names(kind).filter_map(column_of).collect();
            let shown = |column: &usize| first.get(*column).map_or("", String::as_str);
            let column = match role {
                // A `type` column may hold the order type instead of the side.
                ColumnRole::Side => found
                    .iter()
                    .find(|it| plain[**it].ends_with("side") || parse_taker(shown(it)).is_some()),
                ColumnRole::Price | ColumnRole::Quantity
                    if found.len() > 1 && !is_overridden(overrides, role) =>
                {
                    let (a, b, role) = (&names[found[0]], &names[found[1]], role.as_str());
                    let reason = format!("{} and {} may both be the {role}", quoted(a), quoted(b));
                    let hint = format!("choose one: --columns '{role}={a}'");
                    return Err(ImportError::for_whole_file(reason).hint(hint));
                }
                // A bare number may count minutes or seconds.
                ColumnRole::Interval => {
                    found.iter().find(|it| shown(it).contains(char::is_alphabetic))
                }
                _ => found.first(),
            };
            indexes.extend(column.map(|column| (role, *column)));
        }
        if kind == RowKind::Candles {
            let symbol = indexes.get(&ColumnRole::Symbol).and_then(|column| first.get(*column));
            let pair = pair_of(symbol.map(String::as_str));
            candle_columns::add_implied_roles(&mut indexes, &plain, pair.as_ref());
        }
        // The date column is needed only if the time column has just the time of day.
        let time = indexes.get(&ColumnRole::Time).and_then(|column| first.get(*column));
        if time.is_none_or(|time| !is_time_of_day(time)) {
            indexes.remove(&ColumnRole::Date);
        }
        let has_individual_fills = has("quoteqty") && !has("aggtradeid");
        let found = Self { kind, indexes, has_individual_fills }
            .with_overrides(overrides, names, &plain)?;
        found.check_repeated_names(names, rows, overrides)?;
        Ok(found)
    }

    /// Detects the columns of a table without a header from its first rows.
    pub(super) fn from_rows(
        rows: &[Vec<String>],
        overrides: Option<&ColumnOverrides>,
    ) -> Result<Self, ImportError> {
        use ColumnRole::{BuyerMaker, Id, Price, Quantity, Time};
        let first = rows.first().map_or(&[][..], Vec::as_slice);
        let width = first.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        let numbers: Vec<String> = (1..=first.len()).map(|number| number.to_string()).collect();
        let is_boolean = |cell: &String| matches!(normalize_name(cell).as_str(), "true" | "false");
        // Binance's trades have flags, and their small ids and amounts could pass for the prices of a candle.
        let price_order =
            candle_columns::price_order(rows).filter(|_| !first.iter().any(is_boolean));
        let kind = choose_kind(price_order.is_some(), overrides)?;
        if kind == RowKind::Candles {
            let indexes = match (price_order, overrides) {
                (None, _) | (_, Some(ColumnOverrides::InOrder(_))) => BTreeMap::new(),
                (Some(order), _) => candle_columns::known_layout(rows, width, order)?,
            };
            let found = Self { kind, indexes, has_individual_fills: false };
            return found.with_overrides(overrides, &numbers, &numbers);
        }
        let (indexes, has_individual_fills) = match (width, first.iter().position(is_boolean)) {
            // This is the column order of the headerless files from Kraken and Bitcoincharts.
            (3, None) => (&[(Time, 0), (Price, 1), (Quantity, 2)][..], false),
            // This arm matches Binance's `trades` files, and the next arm matches its `aggTrades` files.
            (6..=7, Some(5)) => {
                (&[(Id, 0), (Price, 1), (Quantity, 2), (Time, 4), (BuyerMaker, 5)][..], true)
            }
            (7..=8, Some(6)) => {
                (&[(Id, 0), (Price, 1), (Quantity, 2), (Time, 5), (BuyerMaker, 6)][..], false)
            }
            _ => (&[][..], false),
        };
        let found = Self { kind, indexes: indexes.iter().copied().collect(), has_individual_fills };
        found.with_overrides(overrides, &numbers, &numbers)
    }

    /// Returns the role of the column that dates the rows.
    pub(super) fn time_role(&self) -> ColumnRole {
        let has = |role| self.indexes.contains_key(&role);
        match has(ColumnRole::CloseTime) && !has(ColumnRole::Time) {
            true => ColumnRole::CloseTime,
            false => ColumnRole::Time,
        }
    }

    /// Applies the user's overrides, and checks that each required role has a column.
    fn with_overrides(
        mut self,
        overrides: Option<&ColumnOverrides>,
        names: &[String],
        plain_names: &[String],
    ) -> Result<Self, ImportError> {
        match overrides {
            None => {}
            Some(ColumnOverrides::InOrder(roles)) if roles.len() > names.len() => {
                let reason = format!("it has {} columns, not {}", names.len(), roles.len());
                return Err(ImportError::for_whole_file(reason));
            }
            Some(ColumnOverrides::InOrder(roles)) => {
                let of =
                    |(column, role): (usize, &Option<ColumnRole>)| role.map(|role| (role, column));
                self = Self { indexes: roles.iter().enumerate().filter_map(of).collect(), ..self };
            }
            Some(ColumnOverrides::Named(roles)) => {
                for (role, name) in roles {
                    if name == "-" {
                        self.indexes.remove(role);
                        continue;
                    }
                    let similar = plain_names.iter().position(|it| *it == normalize_name(name));
                    let by_name = names.iter().position(|it| it == name).or(similar);
                    let number = name.parse::<usize>().ok().and_then(|it| it.checked_sub(1));
                    let Some(column) = by_name.or(number.filter(|it| *it < names.len())) else {
                        let (name, names) = (quoted(name), format_names(names));
                        return Err(ImportError::for_whole_file(format!(
                            "it has no column {name}: {names}"
                        )));
                    };
                    self.indexes.retain(|_, known| *known != column);
                    self.indexes.insert(*role, column);
                }
            }
        }
        use ColumnRole::{Close, High, Low, Open, Price, Quantity, Time, Volume};
        let (required, hint) = match self.kind {
            RowKind::Trades => (&[Time, Price, Quantity][..], TRADE_COLUMNS_HINT),
            RowKind::Candles => {
                (&[self.time_role(), Open, High, Low, Close, Volume][..], CANDLE_COLUMNS_HINT)
            }
        };
        let has = |role| self.indexes.contains_key(&role);
        // A quote volume can be converted.
        let is_present = |role| has(role) || role == Volume && has(ColumnRole::QuoteVolume);
        match required.iter().find(|role| !is_present(**role)) {
            None => Ok(self),
            Some(role) => {
                let reason =
                    format!("no {} column found among {}", role.as_str(), format_names(names));
                // An example with positions could exchange prices that the header has in another order.
                let hint = match has(Open) && count_known_names(names) > 0 {
                    true => format!("name it: --columns {}=NAME", role.as_str()),
                    false => hint.to_owned(),
                };
                Err(ImportError::for_whole_file(reason).hint(hint))
            }
        }
    }

    /// Refuses a header in which a role's name occurs twice with different values, as for two pairs side by side.
    fn check_repeated_names(
        &self,
        names: &[String],
        rows: &[Vec<String>],
        overrides: Option<&ColumnOverrides>,
    ) -> Result<(), ImportError> {
        for (role, &column) in self.indexes.iter().filter(|it| !is_overridden(overrides, *it.0)) {
            let name = &names[column];
            let is_rival = |other: &usize| {
                names[*other].eq_ignore_ascii_case(name)
                    && rows.iter().any(|row| row.get(*other) != row.get(column))
            };
            if let Some(other) = (0..names.len()).find(is_rival).filter(|_| !name.is_empty()) {
                let (role, rival) = (role.as_str(), &names[other]);
                let reason = format!(
                    "columns {} and {} may both be the {role}",
                    quoted(name),
                    quoted(rival)
                );
                let choice = if rival == name { "NUMBER" } else { "NAME" };
                return Err(ImportError::for_whole_file(reason)
                    .hint(format!("choose one: --columns {role}={choice}")));
            }
        }
        Ok(())
    }
}

/// Counts the cells that are known column names. Single letters do not count, because rows have them too.
pub(super) fn count_known_names(cells: &[String]) -> usize {
    let known = |cell: &&String| {
        let cell = normalize_name(cell);
        let is_name_in = |kind| {
            ColumnRole::ALL.iter().any(|role| role.header_names(kind).any(|name| name == cell))
        };
        cell.len() > 1
            && !cell.starts_with(|c: char| c.is_ascii_digit())
            && [RowKind::Trades, RowKind::Candles].into_iter().any(is_name_in)
    };
    cells.iter().filter(known).count()
}

/// Returns what the rows are. `--columns` can declare candles that were not recognised, but cannot make trades of them.
fn choose_kind(
    has_candles: bool,
    overrides: Option<&ColumnOverrides>,
) -> Result<RowKind, ImportError> {
    let roles = overrides.map(ColumnOverrides::roles).unwrap_or_default();
    let foreign_to =
        |kind| roles.iter().find(|role| !role.belongs_to(kind)).map(|role| role.as_str());
    let reason = match (foreign_to(RowKind::Candles), foreign_to(RowKind::Trades)) {
        (Some(of_trades), Some(of_candles)) => {
            format!(
                "--columns names {of_trades}, which trades have, and {of_candles}, which candles have"
            )
        }
        (Some(role), None) if has_candles => format!("it has candles, which have no {role}"),
        (None, role) if has_candles || role.is_some() => return Ok(RowKind::Candles),
        _ => return Ok(RowKind::Trades),
    };
    Err(ImportError::for_whole_file(reason).hint(TRADE_COLUMNS_HINT))
}

pub(super) fn is_overridden(overrides: Option<&ColumnOverrides>, role: ColumnRole) -> bool {
    match overrides {
        Some(ColumnOverrides::InOrder(_)) => true,
        Some(ColumnOverrides::Named(roles)) => roles.iter().any(|(named, _)| *named == role),
        None => false,
    }
}

fn format_names(names: &[String]) -> String {
    let shown: Vec<String> = names.iter().take(12).map(|name| quoted(name)).collect();
    format!("{}{}", shown.join(", "), if names.len() > 12 { ", …" } else { "" })
}

pub(super) fn normalize_name(name: &str) -> String {
    // OKX's older files add each name in Chinese: `price/价格`.
    let name =
        name.split_once('/').filter(|(_, rest)| !rest.is_ascii()).map_or(name, |(first, _)| first);
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Returns whether the text is a time of day without a date.
fn is_time_of_day(text: &str) -> bool {
    let text = text.trim();
    text.contains(':') && text.split(':').next().is_some_and(|hour| hour.len() <= 2)
}

/// Parses a side cell. An empty cell gives [`Taker::Unknown`].
pub(super) fn parse_taker(cell: &str) -> Option<Taker> {
    let (buy, sell) = (["buy", "b", "buyer"], ["sell", "s", "seller"]);
    taker_for_word(
        cell,
        [(&buy, Taker::Buy), (&sell, Taker::Sell), (&["", "unknown"], Taker::Unknown)],
    )
}

/// Parses a buyer-is-maker flag into the taker's side.
pub(super) fn parse_buyer_maker(cell: &str) -> Option<Taker> {
    taker_for_word(cell, [(&["true", "t", "1"], Taker::Sell), (&["false", "f", "0"], Taker::Buy)])
}

fn taker_for_word<const N: usize>(cell: &str, names: [(&[&str], Taker); N]) -> Option<Taker> {
    let cell = super::trimmed(cell);
    let mut names = names.into_iter();
    names.find(|(words, _)| words.iter().any(|it| it.eq_ignore_ascii_case(cell))).map(|it| it.1)
}
