//! Trades that reach a tier's writer from a repair instead of the event log.

use crate::ingest::model::Trade;
use crate::scope::conflict::Conflict;

#[derive(Debug)]
pub enum Refill {
    /// Trades that the tier lacks.
    Missing(Vec<Trade>),
    /// A trade whose stored payload may be wrong, with the neighbouring trades that the tier needs to correct it.
    Corrected { conflict: Box<Conflict>, neighbours: Vec<Trade> },
}
