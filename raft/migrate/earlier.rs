//! Reads an earlier release's Raft folder and state store, and replays its whole log.

use super::{EARLIER_FRAME, UpgradeError};
use crate::codec::frame::{self, FieldReader, FrameKind, RaftCodecError};
use crate::codec::log::{self, LogRecord, MEMBERSHIP_ENTRY_TAG, NORMAL_ENTRY_TAG};
use crate::codec::rpc::get_meta;
use crate::disk_id::DiskId;
use crate::recovery::RECOVERING_SENTINEL;
use crate::settings::RaftSettings;
use crate::state_store::{APPLIED_STATE_KEY, StateStore};
use crate::types::{LogId, Membership, SnapshotMeta};
use crate::{audit_log, divergence};
use cryptorun_core::migrate::{MigrateError, Replay};
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_platform::Platform;
use cryptorun_platform::segments::{RecoveredLog, Settings};
use std::collections::BTreeMap;
use std::path::Path;

/// The last state of a node of an earlier release.
pub(crate) struct EarlierNode {
    pub disk_id: Option<DiskId>,
    /// Absent if the node has no state that the cluster may rely on.
    pub end: Option<LogEnd>,
    pub replay: Replay,
    pub audit: BTreeMap<u64, AuditEntry>,
    /// About the size of the state and the audit log.
    pub bytes: u64,
}

/// How far a node's log has come.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LogEnd {
    pub last: LogId,
    pub membership: Membership,
    /// The number of synced batches of this log, and of the peers' logs as far as this node knew.
    pub batches: BTreeMap<u64, u64>,
}

enum Payload<'a> {
    Blank,
    Command(&'a [u8]),
    Members(Membership),
}

#[derive(Default)]
struct Log<'a> {
    disk_id: Option<DiskId>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, (LogId, Payload<'a>)>,
    batches: BTreeMap<u64, u64>,
}

/// A stored state from which the log can be replayed.
#[derive(Default)]
struct Base {
    meta: SnapshotMeta,
    replay: Replay,
    bytes: usize,
}

impl EarlierNode {
    pub fn read(
        settings: &RaftSettings,
        platform: &Platform,
        dir: &Path,
        store: &dyn StateStore,
    ) -> Result<Self, UpgradeError> {
        let read = |name: &str| {
            RecoveredLog::read(
                platform.disk.clone(),
                dir.join(name),
                Settings::new(settings.owner()),
            )
        };
        let (segments, audit_records) = (read("log")?, read("audit")?.records);
        let mut log = Log::default();
        segments.records.iter().try_for_each(|record| log.add(&record.body))?;
        let entries = audit_records
            .iter()
            .map(|record| audit_log::decode(&record.body).map(|it| (it.seq, it)));
        let audit: BTreeMap<u64, AuditEntry> = entries.collect::<Result<_, _>>()?;

        let Base { meta, mut replay, bytes } = newest_base(platform, dir, store, &log)?;
        let (mut last, mut membership) =
            (meta.last_log_id, meta.last_membership.membership().clone());
        let first = last.map_or(0, |id| id.index + 1);
        for (index, (id, payload)) in
            (first..).zip(log.entries.range(first..).map(|(_, entry)| entry))
        {
            match payload {
                _ if id.index != index => return Err(UpgradeError::MissingEntry(index)),
                Payload::Blank => {}
                Payload::Members(members) => membership = members.clone(),
                Payload::Command(frame) => {
                    let mut fields =
                        FieldReader(frame::open(frame, FrameKind::Command, EARLIER_FRAME)?);
                    let (tag, head) = (fields.bytes(2)?, fields.length_prefixed_bytes()?);
                    replay.apply(index, head, &[tag, fields.rest()].concat())?;
                }
            }
            last = Some(*id);
        }
        match replay.finish(&audit) {
            // Another node may have the entry.
            Err(MigrateError::Audit(_)) if membership.voter_ids().count() > 1 => {}
            trial => drop(trial?),
        }

        let was_restored =
            log.batches.insert(settings.id, segments.synced_batches()) == Some(RECOVERING_SENTINEL);
        let has_diverged = platform.disk.exists(&dir.join(divergence::MARKER_FILE))?;
        let last = last.filter(|_| replay.is_initialized() && !was_restored && !has_diverged);
        let end = last.map(|last| LogEnd { last, membership, batches: log.batches });
        let bytes = bytes + audit_records.iter().map(|record| record.body.len()).sum::<usize>();
        Ok(Self { disk_id: log.disk_id, end, replay, audit, bytes: bytes as u64 })
    }
}

impl<'a> Log<'a> {
    fn add(&mut self, record: &'a [u8]) -> Result<(), RaftCodecError> {
        if record.first() != Some(&(FrameKind::LogAppend as u8)) {
            match log::decode_record(record)? {
                LogRecord::Disk(id) => self.disk_id = Some(id),
                LogRecord::Peer { node, batches } => drop(self.batches.insert(node, batches)),
                LogRecord::Purge(id) => self.purged = self.purged.max(Some(id)),
                LogRecord::Truncate(id) => {
                    drop(self.entries.split_off(&id.map_or(0, |id| id.index + 1)))
                }
                _ => {}
            }
            return Ok(());
        }
        let mut fields = FieldReader(frame::open(record, FrameKind::LogAppend, EARLIER_FRAME)?);
        for _ in 0..fields.u32()? {
            let id = log::get_log_id(&mut fields)?;
            let payload = match fields.u8()? {
                NORMAL_ENTRY_TAG => Payload::Command(fields.length_prefixed_bytes()?),
                MEMBERSHIP_ENTRY_TAG => Payload::Members(log::get_membership(&mut fields)?),
                _ => Payload::Blank,
            };
            self.entries.insert(id.index, (id, payload));
        }
        fields.ensure_fully_read()
    }

    fn has(&self, id: LogId) -> bool {
        self.purged == Some(id) || self.entries.get(&id.index).is_some_and(|(own, _)| *own == id)
    }
}

/// Returns the newest state that the log continues. The state store is only a cache, and any file may be damaged.
fn newest_base(
    platform: &Platform,
    dir: &Path,
    store: &dyn StateStore,
    log: &Log<'_>,
) -> Result<Base, UpgradeError> {
    let folder = dir.join("snapshots");
    let mut bases = vec![Base::default()];
    let names =
        if platform.disk.exists(&folder)? { platform.disk.list(&folder)? } else { Vec::new() };
    for name in names.iter().filter(|name| name.ends_with(crate::snapshot::SUFFIX)) {
        bases.extend(usable(name, read_snapshot(&platform.disk.read(&folder.join(name))?)));
    }
    let stored = usable("the state store", read_store(store));
    bases.extend(stored.filter(|it| it.meta.last_log_id.is_some_and(|id| log.has(id))));
    let newest = bases
        .into_iter()
        .max_by_key(|it| it.meta.last_log_id)
        .filter(|it| it.meta.last_log_id >= log.purged);
    newest.ok_or(UpgradeError::NoState(log.purged.map_or(0, |id| id.index)))
}

fn usable(name: &str, base: Result<Base, UpgradeError>) -> Option<Base> {
    base.inspect_err(
        |error| tracing::warn!(name, %error, "cannot use a stored state of the earlier release"),
    )
    .ok()
}

fn read_store(store: &dyn StateStore) -> Result<Base, UpgradeError> {
    let mut content = store.read().map_err(std::io::Error::other)?;
    let Some(state) = content.remove(APPLIED_STATE_KEY) else { return Ok(Base::default()) };
    let mut base = open_state(&state, FrameKind::StoreMeta)?.0;
    content.values().try_for_each(|record| base.load(record))?;
    Ok(base)
}

fn read_snapshot(bytes: &[u8]) -> Result<Base, UpgradeError> {
    let (mut base, mut records) = open_state(bytes, FrameKind::Snapshot)?;
    while !records.0.is_empty() {
        base.load(records.length_prefixed_bytes()?)?;
    }
    Ok(base)
}

/// Reads the position of a stored state, and skips its hash and the leaderships that frames of version 2 list.
fn open_state(bytes: &[u8], kind: FrameKind) -> Result<(Base, FieldReader<'_>), RaftCodecError> {
    const LEADERSHIP_BYTES: usize = 32;
    let has_leaderships = bytes.get(1) == Some(&2);
    let mut fields =
        FieldReader(frame::open(bytes, kind, EARLIER_FRAME + u16::from(has_leaderships))?);
    let (meta, _) = (get_meta(&mut fields)?, fields.hash()?);
    let leaderships = if has_leaderships { fields.u8()? } else { 0 };
    fields.bytes(usize::from(leaderships) * LEADERSHIP_BYTES)?;
    Ok((Base { meta, ..Base::default() }, fields))
}

impl Base {
    fn load(&mut self, record: &[u8]) -> Result<(), UpgradeError> {
        self.bytes += record.len();
        Ok(self.replay.load(frame::open(record, FrameKind::Record, EARLIER_FRAME)?)?)
    }
}
