//! The kinds of fault that a random run draws from.

use super::effects::{self, FaultEffect};
use crate::faults::Trial;
use crate::world::LabConfig;
use Requirement::{Compiler, Namespaces, Nothing};
use cryptorun_lab::probe::Result;
use cryptorun_lab::protocol::Direction;
use futures_util::future::LocalBoxFuture;

pub const KINDS: &[FaultKind] = &[
    kind("kill -9 a node", Nothing, |it| Box::pin(effects::kill_node(it))),
    kind("kill -9 the leader", Nothing, |it| Box::pin(effects::kill_leader(it))),
    kind("kill -9 a worker", Nothing, |it| Box::pin(effects::kill_worker(it))),
    kind("kill -9 a region", Nothing, |it| Box::pin(effects::kill_region(it))),
    kind("stop a node", Nothing, |it| Box::pin(effects::freeze_node(it))),
    kind("stop a worker past its lease", Nothing, |it| Box::pin(effects::freeze_holder(it))),
    kind("cut a link", Nothing, |it| Box::pin(effects::cut_link(it, Direction::Both))),
    kind("cut a link one way", Nothing, |it| Box::pin(effects::cut_link(it, Direction::AToB))),
    kind("isolate a region", Nothing, |it| Box::pin(effects::isolate_region(it))),
    kind("flap a link", Nothing, |it| Box::pin(effects::flap_link(it))),
    kind("slow a link", Nothing, |it| Box::pin(effects::slow_link(it))),
    kind("lose packets of a link", Namespaces, |it| Box::pin(effects::lose_packets(it))),
    kind("cut a node from its peers only", Namespaces, |it| {
        Box::pin(effects::cut_raft_traffic(it))
    }),
    kind("cut a worker from all nodes only", Namespaces, |it| {
        Box::pin(effects::cut_worker_from_nodes(it))
    }),
    kind("pull a region's cable", Namespaces, |it| Box::pin(effects::unplug_region(it))),
    kind("transfer leadership", Nothing, |it| Box::pin(effects::transfer_leadership(it))),
    kind("switch over", Nothing, |it| Box::pin(effects::switch_over(it))),
    kind("restart all in order", Nothing, |it| Box::pin(effects::rolling_restart(it))),
    kind("lose a region until it is replaced", Nothing, |it| Box::pin(effects::lose_region(it))),
    kind("shift a wall clock", Compiler, |it| Box::pin(effects::shift_wall_clock(it))),
    kind("change a clock's rate", Compiler, |it| Box::pin(effects::drift_clock(it))),
    kind("slow a process's syncs", Compiler, |it| Box::pin(effects::slow_syncs(it))),
    kind("fill a node's disk", Namespaces, |it| Box::pin(effects::fill_node_disk(it))),
    kind("fill a worker's disk", Namespaces, |it| Box::pin(effects::fill_worker_disk(it))),
];

pub struct FaultKind {
    pub name: &'static str,
    requires: Requirement,
    pub inject: Injection,
}

type Injection = for<'a> fn(&'a Trial<'a>) -> LocalBoxFuture<'a, Result<FaultEffect>>;

/// A capability that the host must have to inject a fault.
enum Requirement {
    Nothing,
    /// The host can create a network namespace for each region, and a mount namespace.
    Namespaces,
    /// The host has a C compiler, which builds the preloaded library that fakes clocks and slow disks.
    Compiler,
}

impl FaultKind {
    /// Returns whether this host can inject the fault into a lab with this configuration.
    pub fn is_possible(&self, config: &LabConfig) -> bool {
        match self.requires {
            Nothing => true,
            Namespaces => config.namespaces.is_some(),
            Compiler => config.shim.is_some(),
        }
    }
}

const fn kind(name: &'static str, requires: Requirement, inject: Injection) -> FaultKind {
    FaultKind { name, requires, inject }
}
