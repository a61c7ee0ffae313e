//! The client operations that the linearizability checkers take as input.

use std::time::Duration;

/// One operation of one client on one register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client's id. A client has at most one operation in flight.
    pub client: u64,
    pub register: usize,
    /// When the request was sent.
    pub called: Duration,
    /// When the response arrived, or `None` if the outcome is unknown.
    pub returned: Option<Duration>,
    pub kind: OperationKind,
    /// The log index that the server returned, or `None` if the outcome is unknown.
    pub index: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationKind {
    /// Sets the register to this value. No value is written twice.
    Write { value: String },
    /// Reads the register and observes this value.
    Read {
        /// The value that was read, or `None` if the register had not been written yet.
        value: Option<String>,
    },
}
