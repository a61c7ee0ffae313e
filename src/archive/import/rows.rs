//! Parses the rows of an import file into trades.

use super::ImportError;
use super::columns::{ColumnRole, SidePerspective, parse_buyer_maker, parse_taker};
use super::numbers::{DecimalSign, ExactDecimal};
use super::table::{DetectedFormat, ImportTable};
use crate::tables::trades::synthetic_ids::is_synthetic_id;
use crate::tables::trades::{TableTrade, Taker};
use cryptorun_core::types::trade_id::TradeId;

/// A trade with its line number, or its row number in a file without lines. The trade's id is 0 if the file has no ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportRow {
    pub line: u64,
    pub trade: TableTrade,
}

pub struct ImportReader<'a> {
    table: ImportTable<'a>,
    /// Whether the quantity's sign gives the taker's side, as at Bitfinex: negative if the taker sold.
    has_signed_quantities: bool,
}

impl<'a> ImportReader<'a> {
    /// Prepares to read a table of trades.
    pub fn new(table: ImportTable<'a>) -> Result<Self, ImportError> {
        if table.options.interval.is_some() {
            return Err(ImportError::for_whole_file(
                "it has single trades, which have no interval",
            )
            .hint("import it without --interval"));
        }
        let has_side_column =
            table.has_column(ColumnRole::Side) || table.has_column(ColumnRole::BuyerMaker);
        let has_signed_quantities = !has_side_column
            && table.sample_cells(amount_role(&table)).any(|cell| cell.starts_with('-'));
        Ok(Self { table, has_signed_quantities })
    }

    #[cfg(test)]
    pub(crate) fn open(
        body: super::files::Body<'a>,
        name: &str,
        options: &super::ImportOptions,
    ) -> Result<Self, ImportError> {
        let table = ImportTable::open(body, name, options)?;
        assert_eq!(table.kind(), super::columns::RowKind::Trades);
        Self::new(table)
    }

    /// Returns whether the rows have venue trade ids.
    pub fn has_ids(&self) -> bool {
        self.table.has_column(ColumnRole::Id)
    }

    /// Returns the detected format. The time unit is known only after a row has been read.
    pub fn detected_format(&self) -> DetectedFormat {
        self.table.detected_format()
    }
}

impl Iterator for ImportReader<'_> {
    type Item = Result<ImportRow, ImportError>;

    /// Returns the next row. Iteration continues after a rejected row, but ends after an error that concerns the whole
    /// file.
    fn next(&mut self) -> Option<Self::Item> {
        self.table.next_row(|row, line| {
            Ok(ImportRow { line, trade: parse_trade(row, self.has_signed_quantities)? })
        })
    }
}

/// Returns the role of the column with a trade's size.
fn amount_role(table: &ImportTable<'_>) -> ColumnRole {
    if table.has_column(ColumnRole::Quantity) {
        ColumnRole::Quantity
    } else {
        ColumnRole::QuoteVolume
    }
}

fn parse_trade(
    row: &mut ImportTable<'_>,
    has_signed_quantities: bool,
) -> Result<TableTrade, ImportError> {
    let (venue, symbol) = row.source()?;
    let at_us = row.time(ColumnRole::Time)?;
    let price = row.amount(ColumnRole::Price)?;
    if price <= 0 {
        return Err(row.invalid_cell(ColumnRole::Price, "is not a valid price"));
    }
    let quantity = match amount_role(row) {
        ColumnRole::Quantity => row.amount(ColumnRole::Quantity)?,
        _ => row.converted_volume(price)?,
    };
    if quantity < 0 && !has_signed_quantities {
        return Err(row.invalid_cell(amount_role(row), "is negative"));
    }
    let taker = if row.has_column(ColumnRole::BuyerMaker) {
        parse_buyer_maker(row.cell(ColumnRole::BuyerMaker))
            .ok_or_else(|| row.invalid_cell(ColumnRole::BuyerMaker, "is neither true nor false"))?
    } else if has_signed_quantities {
        if quantity < 0 { Taker::Sell } else { Taker::Buy }
    } else {
        let side = parse_taker(row.cell(ColumnRole::Side))
            .ok_or_else(|| row.invalid_cell(ColumnRole::Side, "is neither buy nor sell"))?;
        match (side, row.options.side_perspective) {
            (Taker::Buy, Some(SidePerspective::Maker)) => Taker::Sell,
            (Taker::Sell, Some(SidePerspective::Maker)) => Taker::Buy,
            _ => side,
        }
    };
    let id = match row.has_column(ColumnRole::Id) {
        false => TradeId::ZERO,
        true => {
            let id = ExactDecimal::read(row.cell(ColumnRole::Id), DecimalSign::Point).ok();
            let id = id.and_then(ExactDecimal::as_integer).and_then(|id| u64::try_from(id).ok());
            id.map(TradeId).filter(|id| !is_synthetic_id(*id)).ok_or_else(|| {
                let hint = "if the trades have no ids, pass --without-ids";
                row.invalid_cell(ColumnRole::Id, "is not a trade id").hint(hint)
            })?
        }
    };
    Ok(TableTrade { venue, symbol, id, at_us, price, quantity: quantity.abs(), taker })
}
