//! Coverage facts: situations that a model checking run must reach for its result to be meaningful.
//!
//! The situations are counted while states are generated. The counts are not part of the state and never affect it.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! facts {
    ($($name:ident = $text:literal,)*) => {
        /// A rare situation that the exploration must reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fact { $(#[doc = $text] $name,)* }

        impl Fact {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the label that the `mutants` command prints when this situation was not reached.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => concat!("never: ", $text),)* }
            }

            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

facts! {
    GrantAfterExpiry = "a regrant after a lease ran out",
    GrantAfterRelease = "a regrant after a lease was given back",
    StampedEntryLost = "a change of leader lost a stamped entry",
    Restore = "a restore from a snapshot",
    Regrant = "a regrant",
    RenewalWithheld = "a withheld renewal",
    SwitchoverGranted = "a switchover past its grant",
    SwitchoverDone = "a switchover that is done",
    FailoverGranted = "a failover past its grant, its holder lost",
    GrantWithUnsealedSink = "a failover while a sink could not be sealed",
    WriteRejected = "a write turned away by a sink",
    ApprovalRefused = "an approval that was refused",
    ApprovalExpired = "a request that expired without approval",
    DrainedHolderResumed = "a drained holder that went on",
    RenewalOfChanges = "a renewal that carries only the changes of its report",
    DuplicateRefused = "a refused process on another host with the holder's identity",
    SessionEndReleases = "the end of a session that counts as a release",
    ReleaseRecordsEnd = "a release that tells the cluster of unreported records",
    PromotionInPlace = "a promotion in place",
    MoveAfterRelease = "a move right after a release",
    ExcludedCopySkipped = "a move that skips an excluded copy",
    ReadOnlyHolderReplaced = "a failover from a read-only holder whose lease is live",
    LimitedFailoverApproved = "an approved failover beyond the controller's daily budget",
    WaitingRequestSuperseded = "a waiting request that another promotion superseded",
}

/// Counts how often the exploration reached each required situation ([`Fact`]).
#[derive(Debug, Default)]
pub struct CoverageCounts([AtomicU64; Fact::ALL.len()]);

impl CoverageCounts {
    pub fn record_reached(&self, fact: Fact) {
        self.0[fact as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub fn count(&self, fact: Fact) -> u64 {
        self.0[fact as usize].load(Ordering::Relaxed)
    }
}
