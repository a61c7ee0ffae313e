//! Opens the folder of a release before cluster version 7 (`docs/adr/0030-one-set-of-rules.md`).
//!
//! ```text
//! raft/, machine/  ──first start──►  upgrading/  ──the cluster has the state──►  before-upgrade/
//! ```
//!
//! The node starts with an empty log. Once a quorum has done so, [`takeover`] commits the newest of their states.
//!
//! Invariants:
//!  1. A folder is moved only after it has been converted on trial, so one that cannot be converted stays as it is.
//!  2. The log in `upgrading/` never grows. So the newest log of any quorum has every committed entry.
//!  3. Only a folder in `upgrading/` is offered, so a state that the cluster has left behind never returns.

mod earlier;
pub(crate) mod takeover;

pub(crate) use earlier::EarlierNode;

use crate::codec::frame::{self, FieldReader, FrameKind, RaftCodecError};
use crate::error::RaftStartError;
use crate::node::Node;
use crate::settings::RaftSettings;
use crate::state_store::SledStore;
use cryptorun_core::migrate::MigrateError;
use cryptorun_core::model::record::Record;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::net::Peers;
use cryptorun_platform::{Platform, boxed};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const STORE: &str = "machine";
const UPGRADING: &str = "upgrading";
const KEPT: &str = "before-upgrade";
/// The space for the first segments of the new logs, and for the new state store.
const SPACE_MIN: u64 = 32 << 20;
/// The converted state is written to the log, a snapshot, the audit log and the state store.
const COPIES: u64 = 4;
/// The version of the frames of records and commands in earlier releases.
const EARLIER_FRAME: u16 = 1;

/// The reason why an earlier release's folder cannot be upgraded.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    #[error(transparent)]
    Frame(#[from] RaftCodecError),
    #[error(transparent)]
    Content(#[from] MigrateError),
    #[error("neither the state store nor a snapshot reaches entry {0}, where the log starts")]
    NoState(u64),
    #[error("entry {0} is missing from the log")]
    MissingEntry(u64),
    #[error("it needs {} MiB of free space, and has {} MiB", needed >> 20, free >> 20)]
    NoSpace { needed: u64, free: u64 },
    #[error("the folder {0} of an earlier attempt is in the way; remove it")]
    Occupied(&'static str),
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Log(#[from] cryptorun_platform::segments::SegmentOpenError),
}

impl Node {
    /// Starts a node from its data folder, whichever release has written it.
    ///
    /// # Errors
    /// As for [`Node::start`]. A folder that cannot be upgraded still belongs to its release.
    #[boxed]
    pub async fn open(
        settings: RaftSettings,
        platform: Platform,
        peers: Arc<dyn Peers>,
    ) -> Result<Self, RaftStartError> {
        let disk = &*platform.disk.clone();
        let failed =
            |source| RaftStartError::Upgrade { path: disk.display_path(Path::new("")), source };
        let open_store = |folder: &str| {
            let path = disk.display_path(&Path::new(folder).join(STORE));
            SledStore::open(&path)
                .map(Arc::new)
                .map_err(|source| RaftStartError::Store { path, source })
        };
        let read = |folder: &str, store: &SledStore| {
            EarlierNode::read(&settings, &platform, &Path::new(folder).join(&settings.dir), store)
                .map_err(failed)
        };
        let earlier = if disk.exists(&upgrading(&settings.dir)).map_err(|it| failed(it.into()))? {
            finish_move(disk).map_err(|it| failed(it.into()))?;
            read(UPGRADING, &*open_store(UPGRADING)?)?
        } else {
            let store = open_store("")?;
            match Self::start(settings.clone(), platform.clone(), peers.clone(), store.clone())
                .await
            {
                Err(RaftStartError::EarlierRelease) => {}
                started => return started,
            }
            let earlier = read("", &store)?;
            drop(store);
            move_aside(disk, &settings.dir, &earlier).map_err(failed)?;
            earlier
        };
        let store = open_store("")?;
        match Self::start_from(settings, platform.clone(), peers, store, Some(earlier)).await {
            Err(RaftStartError::EarlierRelease) => Err(failed(UpgradeError::Occupied(UPGRADING))),
            started => started,
        }
    }

    /// Returns whether this node has an earlier release's state that the cluster has not taken over yet.
    pub fn is_upgrading(&self) -> bool {
        self.0.earlier.borrow().is_some() && self.with_machine(|it| it.cluster().is_none())
    }
}

/// Decodes a record's frame from a backup of any release.
pub fn decode_record(bytes: &[u8]) -> Result<Record, UpgradeError> {
    match FieldReader(bytes.get(1..).unwrap_or_default()).u16()? {
        EARLIER_FRAME => Ok(cryptorun_core::migrate::record(frame::open(
            bytes,
            FrameKind::Record,
            EARLIER_FRAME,
        )?)?),
        _ => Ok(crate::codec::record::decode(bytes)?),
    }
}

/// Moves the Raft folder, which is the step that counts, and then the state store.
pub(crate) fn move_aside(
    disk: &dyn Disk,
    raft: &Path,
    earlier: &EarlierNode,
) -> Result<(), UpgradeError> {
    if disk.exists(Path::new(KEPT))? {
        return Err(UpgradeError::Occupied(KEPT));
    }
    let (needed, free) = (SPACE_MIN + COPIES * earlier.bytes, disk.free_bytes(Path::new(""))?);
    if free < needed {
        return Err(UpgradeError::NoSpace { needed, free });
    }
    disk.create_dir_all(Path::new(UPGRADING))?;
    disk.rename(raft, &upgrading(raft))?;
    Ok(finish_move(disk)?)
}

fn finish_move(disk: &dyn Disk) -> io::Result<()> {
    let store = Path::new(STORE);
    if !disk.exists(&upgrading(store))? && disk.exists(store)? {
        disk.rename(store, &upgrading(store))?;
    }
    [UPGRADING, ""].into_iter().try_for_each(|folder| disk.sync_dir(Path::new(folder)))
}

/// Ends the offer of the earlier state for good.
fn retire(disk: &dyn Disk) -> io::Result<()> {
    disk.rename(Path::new(UPGRADING), Path::new(KEPT))?;
    disk.sync_dir(Path::new(""))
}

fn upgrading(folder: &Path) -> PathBuf {
    Path::new(UPGRADING).join(folder)
}
