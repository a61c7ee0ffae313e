//! The table of faults, and the indicators that each fault must raise.

use super::indicator::Indicator::{self, Breach, Command, Errors, Fails, Slo};
use super::trial::Trial;
use super::{cold, network, warm};
use crate::world::ScenarioError;
use cryptorun_core::model::checks::Check;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::slo::Objective;
use cryptorun_core::types::time::Millis;
use futures_util::future::LocalBoxFuture;

pub type Step = for<'a, 'b> fn(&'a mut Trial<'b>) -> LocalBoxFuture<'a, Result<(), ScenarioError>>;

macro_rules! step {
    ($function:path) => {
        Some(|trial| Box::pin($function(trial)))
    };
}

pub struct Row {
    pub name: &'static str,
    /// The tier of the global scope that is damaged.
    pub tier: Tier,
    /// The region whose indicators are watched.
    pub watched: Role,
    pub indicators: &'static [Indicator],
    pub inject: Option<Step>,
    pub fires_within: Millis,
    /// Removes the fault. `None` if the system recovers without help.
    pub remove: Option<Step>,
    /// Runs once the indicators have cleared, before the comparison with the venue.
    pub verify: Option<Step>,
    pub all_venues: bool,
    /// Whether `--quick` skips this row.
    pub is_slow: bool,
}

/// A region's role in the row's scope when the row begins.
#[derive(Clone, Copy)]
pub enum Role {
    Holder,
    Replica,
}

const WARM: Row = Row {
    name: "",
    tier: Tier::Warm,
    watched: Role::Replica,
    indicators: &[],
    inject: None,
    fires_within: Millis::secs(60),
    remove: None,
    verify: None,
    all_venues: false,
    is_slow: false,
};
const COLD: Row = Row { tier: Tier::Cold, ..WARM };
const HOT: Row = Row { tier: Tier::Hot, ..WARM };

pub const ROWS: &[Row] = &[
    Row {
        name: "slow link",
        indicators: &[Slo(Objective::RoundTrip)],
        inject: step!(network::slow_link),
        remove: step!(network::restore_link),
        ..HOT
    },
    Row {
        name: "worker clock ahead",
        indicators: &[Slo(Objective::ClockSkew)],
        inject: step!(network::advance_clock),
        remove: step!(network::restore_clock),
        ..HOT
    },
    Row {
        name: "no feed and no other worker",
        indicators: &[Slo(Objective::HotLag)],
        inject: step!(network::starve),
        remove: step!(network::start_others),
        ..HOT
    },
    Row {
        name: "frames lost while the venue refuses repairs",
        indicators: &[Slo(Objective::HotGaps), Command(&["data", "coverage"])],
        inject: step!(network::drop_frames),
        ..HOT
    },
    Row {
        name: "symbol left out of the holder's cold scope",
        indicators: &[Fails(Check::Coverage), Errors("coverage"), Command(&["data", "coverage"])],
        inject: step!(cold::omit_symbol),
        remove: step!(cold::restore_symbol),
        ..COLD
    },
    Row {
        name: "import while the followers are down",
        inject: step!(cold::import_without_followers),
        verify: step!(cold::import_survives_failover),
        ..COLD
    },
    Row {
        name: "read-only holder",
        watched: Role::Holder,
        indicators: &[Fails(Check::Writable), Command(&["replication", "status", "--check"])],
        inject: step!(cold::block_writes),
        remove: step!(cold::fail_over_and_unblock),
        ..COLD
    },
    Row {
        name: "flipped bit in a Parquet file",
        indicators: &[Fails(Check::Files), Errors("corrupt"), Slo(Objective::Integrity)],
        inject: step!(cold::flip_bit),
        ..COLD
    },
    Row {
        name: "flipped bit in a table's log",
        indicators: &[Fails(Check::Storage)],
        inject: step!(cold::flip_bit_in_log),
        ..COLD
    },
    Row {
        name: "flipped bit in the event log",
        indicators: &[Fails(Check::EventLog)],
        inject: step!(cold::flip_bit_in_event_log),
        // This lab has no hot scope, so the worker's first scope reports the check.
        ..WARM
    },
    Row {
        name: "file lost everywhere and marked lost",
        indicators: &[Fails(Check::Files), Slo(Objective::Integrity), Command(&["cold", "ls"])],
        inject: step!(cold::delete_everywhere),
        remove: step!(cold::mark_lost),
        ..COLD
    },
    Row {
        name: "edited replica, then a switchover to it",
        indicators: &[Fails(Check::Structure), Errors("corrupt")],
        inject: step!(warm::edit_and_switch_over),
        verify: step!(warm::check_restored),
        ..WARM
    },
    Row {
        name: "truncated row",
        indicators: &[Fails(Check::Schema), Errors("schema")],
        inject: step!(warm::truncate),
        verify: step!(warm::check_restored),
        ..WARM
    },
    Row {
        name: "plausible wrong row in one copy",
        indicators: &[Fails(Check::Digest), Errors("digest")],
        inject: step!(warm::forge_in_replica),
        verify: step!(warm::check_restored),
        ..WARM
    },
    Row {
        name: "store rejects records",
        indicators: &[Fails(Check::Chain), Errors("chain"), Command(&["data", "checks"])],
        inject: step!(warm::reject_inserts),
        remove: step!(warm::accept_inserts),
        ..WARM
    },
    Row {
        name: "readers miss the cache",
        indicators: &[Slo(Objective::CacheHits)],
        inject: step!(warm::read_absent_symbol),
        remove: step!(warm::read_recent),
        ..WARM
    },
    Row { name: "data folder emptied", inject: step!(warm::empty_data_folder), ..WARM },
    Row {
        name: "primary restarted with an empty disk",
        inject: step!(warm::wipe_holder),
        ..WARM
    },
    Row {
        name: "region and its feeds cut off",
        indicators: &[
            Breach(Objective::HotLag),
            Command(&["slo", "--check"]),
            Command(&["hot", "gaps"]),
            Command(&["data", "coverage"]),
            Breach(Objective::WarmLag),
            Fails(Check::Staleness),
            Errors("staleness"),
        ],
        inject: step!(network::isolate),
        fires_within: Millis::secs(150),
        remove: step!(network::heal_links),
        ..WARM
    },
    Row {
        name: "warm holder stopped",
        indicators: &[Slo(Objective::WarmLag)],
        inject: step!(network::stop_holder),
        fires_within: Millis::secs(150),
        remove: step!(network::start_holder),
        ..WARM
    },
    Row {
        name: "cold holder stopped for ten minutes",
        indicators: &[Slo(Objective::ColdLag), Fails(Check::Staleness)],
        inject: step!(network::stop_holder),
        fires_within: Millis::mins(12),
        remove: step!(network::start_holder),
        is_slow: true,
        ..COLD
    },
    Row {
        name: "same wrong prices in every copy",
        indicators: &[
            Fails(Check::Recompute),
            Fails(Check::Cache),
            Fails(Check::Anomaly),
            Errors("recompute"),
            Errors("cache"),
            Errors("anomaly"),
        ],
        inject: step!(warm::forge_everywhere),
        remove: step!(warm::undo_everywhere),
        verify: step!(warm::check_restored),
        all_venues: true,
        ..WARM
    },
];
