//! Assigns roles to a file's columns: by header name, by the `--columns` option, or by the known layout of a headerless
//! download.

use super::{ImportError, quoted};
use crate::InvalidOption;
use crate::trades::Taker;
use std::collections::BTreeMap;
use std::str::FromStr;

/// The trade field that a column contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ColumnRole {
    Id,
    /// The date, if the time of day is in a separate column.
    Date,
    Time,
    Price,
    Quantity,
    Side,
    /// Binance's `isBuyerMaker` flag: true if the taker sold.
    BuyerMaker,
    Venue,
    Symbol,
}

impl ColumnRole {
    pub const ALL: [Self; 9] = [
        Self::Id,
        Self::Date,
        Self::Time,
        Self::Price,
        Self::Quantity,
        Self::Side,
        Self::BuyerMaker,
        Self::Venue,
        Self::Symbol,
    ];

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
        }
    }

    /// Returns the known header names of this role, in lower case and without punctuation, best match first.
    fn header_names(self) -> impl Iterator<Item = &'static str> {
        let names = match self {
            Self::Id => "tradeid aggtradeid aggregatetradeid tid id",
            Self::Date => "date day",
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
    /// Roles for columns that are given by name or number: `price=Kurs,quantity=4`.
    Named(Vec<(ColumnRole, String)>),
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

/// Maps each trade field ([`ColumnRole`]) to the zero-based index of the file's column that holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Columns {
    pub indexes: BTreeMap<ColumnRole, usize>,
    /// Whether the file is Binance's list of individual fills, whose ids differ from those of aggregated trades.
    pub has_individual_fills: bool,
}

const COLUMNS_HINT: &str =
    "name the columns, with - for those to ignore: --columns time,price,quantity,-";

impl Columns {
    /// Detects the columns of a table with a header. `first` is its first data row.
    pub(super) fn from_header(
        names: &[String],
        first: &[String],
        overrides: Option<&ColumnOverrides>,
    ) -> Result<Self, ImportError> {
        let plain: Vec<String> = names.iter().map(|name| normalize_name(name)).collect();
        let has = |name: &str| plain.iter().any(|it| it == name);
        if has("open") && has("high") && has("low") && has("close") {
            return Err(ImportError::for_whole_file(
                "it has candles: only single trades are imported",
            ));
        }
        let mut indexes = BTreeMap::new();
        for role in ColumnRole::ALL {
            let column_of = |name| plain.iter().position(|it| it == name);
            let found: Vec<usize> = role.header_names().filter_map(column_of).collect();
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
                _ => found.first(),
            };
            indexes.extend(column.map(|column| (role, *column)));
        }
        // The date column is needed only if the time column has just the time of day.
        let time = indexes.get(&ColumnRole::Time).and_then(|column| first.get(*column));
        if time.is_none_or(|time| !is_time_of_day(time)) {
            indexes.remove(&ColumnRole::Date);
        }
        let has_individual_fills = has("quoteqty") && !has("aggtradeid");
        Self { indexes, has_individual_fills }.with_overrides(overrides, names, &plain)
    }

    /// Detects the columns of a table without a header from its first row.
    pub(super) fn from_first_row(
        first: &[String],
        overrides: Option<&ColumnOverrides>,
    ) -> Result<Self, ImportError> {
        use ColumnRole::{BuyerMaker, Id, Price, Quantity, Time};
        let width = first.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        let is_boolean = |cell: &String| matches!(normalize_name(cell).as_str(), "true" | "false");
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
        let found = Self { indexes: indexes.iter().copied().collect(), has_individual_fills };
        let numbers: Vec<String> = (1..=first.len()).map(|number| number.to_string()).collect();
        found.with_overrides(overrides, &numbers, &numbers)
    }

    /// Applies the user's overrides, and checks that time, price and quantity each have a column.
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
                    let by_name = plain_names.iter().position(|it| *it == normalize_name(name));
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
        let required = [ColumnRole::Time, ColumnRole::Price, ColumnRole::Quantity];
        match required.into_iter().find(|role| !self.indexes.contains_key(role)) {
            None => Ok(self),
            Some(role) => {
                let reason =
                    format!("no {} column found among {}", role.as_str(), format_names(names));
                Err(ImportError::for_whole_file(reason).hint(COLUMNS_HINT))
            }
        }
    }
}

/// Returns whether the cells are a header: at least two of them are known column names.
pub(super) fn is_header_row(cells: &[String]) -> bool {
    let known = |cell: &&String| {
        let cell = normalize_name(cell);
        ColumnRole::ALL.iter().any(|role| role.header_names().any(|name| name == cell))
    };
    cells.iter().filter(known).count() > 1
}

fn is_overridden(overrides: Option<&ColumnOverrides>, role: ColumnRole) -> bool {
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

fn normalize_name(name: &str) -> String {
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
    let cell = cell.trim();
    let mut names = names.into_iter();
    names.find(|(words, _)| words.iter().any(|it| it.eq_ignore_ascii_case(cell))).map(|it| it.1)
}
