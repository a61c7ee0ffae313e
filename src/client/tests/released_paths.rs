//! Compiles only while every path that release 0.3.0 exported still exists.

#![allow(deprecated, unused_imports)]

use cryptorun_client::api::transport::{
    Download, Event, Events, Method, Reply, Request, SendError, Transport,
};
use cryptorun_client::api::{ATTEMPT, ApiError, Client, FailedEndpoint, query};
use cryptorun_client::lease::{Candidate, LeaseError, StopReason, Tenure};
use cryptorun_client::session::client::{Participant, ReleaseOutcome, Reporter, SessionClient};
use cryptorun_client::session::clock_rate::watch_clocks;
use cryptorun_client::session::control::{
    Answer, Call, CallFailed, Caller, Control, HttpsControl, delete, post,
};
use cryptorun_client::session::lease_history::{LeaseHistory, LeaseSpan, SPANS_MAX};
use cryptorun_client::session::state::{
    ClockState, KnownPeople, LeaseCheck, Renewals, SessionState,
};
use cryptorun_client::watch::{Holder, HolderWatch};
use cryptorun_client::{ScopeId, TlsFiles, TlsStore};
use cryptorun_core::{region::RegionName, time::Timing, token::Token, wire::Problem};
use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
