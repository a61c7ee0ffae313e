//! The kinds of fault that the `chaos` scenario injects.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    KillNode,
    KillLeader,
    KillWorker,
    KillRegion,
    StopNode,
    StopWorker,
    CutLink,
    CutOneWay,
    IsolateRegion,
    FlapLink,
    SlowLink,
    LossyLink,
    CutNodeFromPeers,
    CutWorkerFromNodes,
    UnplugRegion,
    TransferLeader,
    Switchover,
    RollingRestart,
    LoseRegion,
    ShiftWallClock,
    DriftClock,
    SlowSyncs,
    FillNodeDisk,
    FillWorkerDisk,
}

/// A host capability that a fault kind requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    Nothing,
    /// A network namespace for each region, and a mount namespace.
    Namespaces,
    /// A C compiler, to build the preloaded time shim.
    Compiler,
}

impl FaultKind {
    pub const ALL: [Self; 24] = [
        Self::KillNode,
        Self::KillLeader,
        Self::KillWorker,
        Self::KillRegion,
        Self::StopNode,
        Self::StopWorker,
        Self::CutLink,
        Self::CutOneWay,
        Self::IsolateRegion,
        Self::FlapLink,
        Self::SlowLink,
        Self::LossyLink,
        Self::CutNodeFromPeers,
        Self::CutWorkerFromNodes,
        Self::UnplugRegion,
        Self::TransferLeader,
        Self::Switchover,
        Self::RollingRestart,
        Self::LoseRegion,
        Self::ShiftWallClock,
        Self::DriftClock,
        Self::SlowSyncs,
        Self::FillNodeDisk,
        Self::FillWorkerDisk,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::KillNode => "kill -9 a node",
            Self::KillLeader => "kill -9 the leader",
            Self::KillWorker => "kill -9 a worker",
            Self::KillRegion => "kill -9 a region",
            Self::StopNode => "stop a node",
            Self::StopWorker => "stop a worker past its lease",
            Self::CutLink => "cut a link",
            Self::CutOneWay => "cut a link one way",
            Self::IsolateRegion => "isolate a region",
            Self::FlapLink => "flap a link",
            Self::SlowLink => "slow a link",
            Self::LossyLink => "lose packets of a link",
            Self::CutNodeFromPeers => "cut a node from its peers only",
            Self::CutWorkerFromNodes => "cut a worker from all nodes only",
            Self::UnplugRegion => "pull a region's cable",
            Self::TransferLeader => "transfer leadership",
            Self::Switchover => "switch over",
            Self::RollingRestart => "restart all in order",
            Self::LoseRegion => "lose a region until it is replaced",
            Self::ShiftWallClock => "shift a wall clock",
            Self::DriftClock => "change a clock's rate",
            Self::SlowSyncs => "slow a process's syncs",
            Self::FillNodeDisk => "fill a node's disk",
            Self::FillWorkerDisk => "fill a worker's disk",
        }
    }

    pub fn requirement(self) -> Requirement {
        match self {
            Self::LossyLink
            | Self::CutNodeFromPeers
            | Self::CutWorkerFromNodes
            | Self::UnplugRegion => Requirement::Namespaces,
            Self::FillNodeDisk | Self::FillWorkerDisk => Requirement::Namespaces,
            Self::ShiftWallClock | Self::DriftClock | Self::SlowSyncs => Requirement::Compiler,
            _ => Requirement::Nothing,
        }
    }
}
