//! Tests of the data API.

mod breaks;
mod budget;
mod contradictions;
mod factors;
mod failed_reads;
mod fetches;
mod imports;
mod kept_hours;
mod liquidity;
mod origins;
pub(crate) mod quality;
mod retention;
mod second_day;
mod stream;

use axum::http::Method;
use cryptorun_archive::import::batch::Group;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::HotStream;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_worker::testkit::api::{api_of, get_text, make_resident, send, user, worker};
use cryptorun_worker::testkit::fixtures::id;
use cryptorun_worker::testkit::{EAST, TestWorkers, cold};
use std::time::Duration;
