//! Missing or corrected trades that are passed directly to a tier's writer, instead of through the event log.

use crate::ingest::model::Trade;
use crate::scope::conflict::Conflict;

#[derive(Debug)]
pub enum Refill {
    /// Trades that the tier lacks.
    Missing(Vec<Trade>),
    /// A trade whose stored contents may be wrong, with the neighbouring trades that the tier needs to correct its
    /// data.
    Corrected { conflict: Box<Conflict>, neighbours: Vec<Trade> },
}
