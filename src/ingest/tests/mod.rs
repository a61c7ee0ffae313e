//! What the parts of ingest promise together, on recorded frames and on a venue in a pipe.

mod binance;
mod coinbase;
mod containment;
mod desk;
mod history;
mod mutation;
mod numbering;
mod okx;
mod region_updates;
mod replay;
mod rest;
mod samples;
mod session;
mod subscriptions;
