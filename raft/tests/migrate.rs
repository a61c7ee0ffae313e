//! Upgrades of three nodes whose logs, in the format of release 0.5.0, end at different entries.

use super::*;
use crate::codec::frame::{self, FrameKind};
use crate::codec::log::{self, MEMBERSHIP_ENTRY_TAG, NORMAL_ENTRY_TAG};
use crate::migrate::{EarlierNode, UpgradeError, move_aside};
use crate::types::Membership;
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::types::time::Stamp;
use cryptorun_platform::segments::Settings;
use std::path::Path;

const TIMEOUT: Duration = Duration::from_secs(60);

fn settings(id: u64) -> RaftSettings {
    let known = (1..=3).map(|id| (id, member(id))).collect();
    RaftSettings::new(id, "test", PathBuf::from("raft"), Timing::of(Profile::Local), known)
}

/// Returns a released command's frame, from the controller and without an idempotency key.
fn released_command(name: &str) -> Vec<u8> {
    let mut lines = include_str!("../../src/core/migrate/tests/commands.txt").lines();
    let hex = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix('\t')).unwrap();
    let byte = |at: usize| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).unwrap();
    let body: Vec<u8> = (frame::HEADER_BYTES..hex.len() / 2).map(byte).collect();
    let mut head = Vec::new();
    crate::codec::put(&mut head, &(Stamp::default(), Actor::Controller, 0u8, 0u8)).unwrap();
    let fill = |out: &mut Vec<u8>| {
        out.extend(&body[..2]);
        frame::put_length_prefixed(out, &head)?;
        out.extend(&body[6 + usize::from(body[2])..]);
        Ok(())
    };
    frame::frame(FrameKind::Command, 1, fill).unwrap()
}

async fn write_released_log(id: u64, platform: &Platform, commands: &[Vec<u8>]) {
    let nodes: BTreeMap<_, _> = (1..=3).map(|id| (id, member(id))).collect();
    let members = Membership::new(vec![[1, 2, 3].into()], nodes).unwrap();
    let log_id = |index| LogId::new(LeaderId { term: 1, node_id: 1 }, index);
    let entries = frame::frame(FrameKind::LogAppend, 1, |out| {
        out.extend((u32::try_from(commands.len()).unwrap() + 1).to_le_bytes());
        log::put_log_id(out, &log_id(0));
        out.push(MEMBERSHIP_ENTRY_TAG);
        log::put_membership(out, &members)?;
        (1..).zip(commands).try_for_each(|(index, command)| {
            log::put_log_id(out, &log_id(index));
            out.push(NORMAL_ENTRY_TAG);
            frame::put_length_prefixed(out, command)
        })
    });
    let (owner, mode) = (settings(id).owner(), settings(id).writer_mode(platform));
    let (log, _) =
        SegmentedLog::open(platform.disk.clone(), "raft/log", Settings::new(owner), mode).unwrap();
    log.append_durable(1, &entries.unwrap()).await.unwrap();
    log.close().await.unwrap();
}

struct Hosts {
    folder: tempfile::TempDir,
    services: Services,
}

impl Hosts {
    /// Each node's log opens this many reviews.
    async fn with_reviews(counts: [usize; 3]) -> Self {
        let hosts = Self { folder: tempfile::tempdir().unwrap(), services: Services::default() };
        for (id, count) in (1..).zip(counts) {
            let mut commands = vec![released_command("OpenReview"); count];
            commands.insert(0, released_command("Initialize"));
            write_released_log(id, &Platform::real(hosts.path(id, "")), &commands).await;
        }
        hosts
    }

    fn path(&self, id: u64, name: &str) -> PathBuf {
        self.folder.path().join(id.to_string()).join(name)
    }

    async fn upgrade(&self, id: u64) -> Result<Node, RaftStartError> {
        let peers = Arc::new(DirectPeers { me: id, services: self.services.clone() });
        let node = Node::open(settings(id), Platform::real(self.path(id, "")), peers).await?;
        lock(&self.services).insert(id, node.service());
        Ok(node)
    }

    /// Waits until a node has the cluster's state and has retired its own, and returns its number of reviews.
    async fn reviews(&self, node: &Node) -> usize {
        let retired = async {
            while !self.path(node.id(), "before-upgrade/raft/log").exists() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, retired).await.expect("takes over");
        node.with_machine(|it| {
            assert_eq!(it.cluster().unwrap().version, CLUSTER_VERSION);
            it.reviews().len()
        })
    }
}

#[tokio::test]
async fn quorum_continues_from_its_longest_log_and_a_late_node_follows() {
    for (order, expected) in [([1, 3, 2], 4), ([2, 1, 3], 5)] {
        let hosts = Hosts::with_reviews([3, 5, 4]).await;
        let first = hosts.upgrade(order[0]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(600)).await;
        assert!(first.is_upgrading() && first.members().voters.is_empty(), "one is no quorum");
        let second = hosts.upgrade(order[1]).await.unwrap();
        assert_eq!([hosts.reviews(&first).await, hosts.reviews(&second).await], [expected; 2]);
        let late = hosts.upgrade(order[2]).await.unwrap();
        assert_eq!(hosts.reviews(&late).await, expected);
        assert_eq!(late.audit(1, 100).await.unwrap(), first.audit(1, 100).await.unwrap());
    }
}

#[tokio::test]
async fn interrupted_move_is_finished() {
    let hosts = Hosts::with_reviews([2, 1, 1]).await;
    for id in [1, 2] {
        std::fs::create_dir_all(hosts.path(id, "machine")).unwrap();
        std::fs::create_dir(hosts.path(id, "upgrading")).unwrap();
    }
    std::fs::rename(hosts.path(1, "raft"), hosts.path(1, "upgrading/raft")).unwrap();
    let nodes = [hosts.upgrade(1).await.unwrap(), hosts.upgrade(2).await.unwrap()];
    assert_eq!([hosts.reviews(&nodes[0]).await, hosts.reviews(&nodes[1]).await], [2, 2]);
}

#[tokio::test]
async fn unreadable_log_stays_where_it_is() {
    let hosts = Hosts { folder: tempfile::tempdir().unwrap(), services: Services::default() };
    let unknown = frame::wrap(FrameKind::Command, 1, &[0xFF, 0xFF, 0, 0, 0, 0]).unwrap();
    write_released_log(1, &Platform::real(hosts.path(1, "")), &[unknown]).await;
    let error = hosts.upgrade(1).await.err().expect("is refused");
    assert!(matches!(error, RaftStartError::Upgrade { source: UpgradeError::Content(_), .. }));
    assert!(hosts.path(1, "raft/log").exists() && !hosts.path(1, "upgrading").exists());
}

#[tokio::test]
async fn full_disk_changes_nothing() {
    let disk = SimDisk::new();
    let platform = Platform { disk: Arc::new(disk.clone()), ..Platform::real(PathBuf::new()) };
    write_released_log(1, &platform, &[released_command("Initialize")]).await;
    let (raft, store) = (Path::new("raft"), MemoryStore::default());
    let earlier = EarlierNode::read(&settings(1), &platform, raft, &store).unwrap();
    let before = disk.files();
    disk.set_capacity(Some(30 << 20));
    assert!(matches!(move_aside(&disk, raft, &earlier), Err(UpgradeError::NoSpace { .. })));
    assert_eq!(disk.files(), before);
}
