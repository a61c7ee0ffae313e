//! Tests of nodes whose disks are slow, hang, or were restored while the only witness was away.

use super::*;

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Commits an entry that the two other nodes then lose: one was away, and the other's disk is restored. They elect a
/// leader and commit `count` entries. Returns the cluster, and the id and disk of the stopped witness.
async fn lose_a_committed_entry(count: u64) -> (Cluster, u64, SimDisk) {
    let (mut cluster, witness, _, other) = cluster_with_old_disk_image().await;
    let (restored, away) = (6 - witness - other, cluster.crash(other));
    tokio::time::sleep(secs(2)).await;
    let image = cluster.nodes[&restored].1.copy();
    image.crash(CrashSurvival::Nothing);
    for number in 0..10 {
        cluster.propose(worker(), open_session(100 + number)).await;
    }
    tokio::time::sleep(secs(3)).await;
    let disk = cluster.crash(witness);
    cluster.crash(restored);
    cluster.start(restored, image.restarted()).await;
    cluster.start(other, away).await;
    for number in 0..count {
        cluster.propose(worker(), open_session(200 + number)).await;
    }
    (cluster, witness, disk)
}

#[tokio::test(start_paused = true)]
async fn contradicted_node_keeps_its_log_and_leaves_the_quorum() {
    // The new history is shorter than the witness's, longer, or so long that the leader would send a snapshot.
    for count in [1, 20, 200] {
        let (mut cluster, witness, disk) = lose_a_committed_entry(count).await;
        cluster.start(witness, disk).await;
        let kept = (cluster.node(witness).last_entry(), cluster.node(witness).state_hash());
        tokio::time::sleep(secs(20)).await;
        for (node, _) in cluster.nodes.values() {
            assert_eq!(
                node.node_conditions(),
                [(witness, NodeCondition::Diverged)].into(),
                "{count}"
            );
            assert_eq!(node.read(Consistency::Linearizable).await.is_err(), node.id() == witness);
        }
        assert_eq!((cluster.node(witness).last_entry(), cluster.node(witness).state_hash()), kept);
        let leader = cluster.leader().await;
        let transfer = cluster.node(leader).transfer_leader(witness).await;
        assert!(matches!(transfer, Err(MemberError::CannotLead { .. })), "{transfer:?}");

        let disk = cluster.crash(witness);
        cluster.start(witness, disk).await;
        assert_eq!(cluster.node(witness).condition(), Some(NodeCondition::Diverged));
        cluster.crash(witness);
        let leader = cluster.replace(witness, 4).await;
        tokio::time::sleep(secs(15)).await;
        assert_eq!(cluster.node(leader).node_conditions(), BTreeMap::new());
    }
}

#[tokio::test(start_paused = true)]
async fn follower_serves_no_read_for_another_leadership_of_the_same_term() {
    // Both clusters have the same disk ids and log ids, as if the leader had been restored and elected again.
    let (longer, shorter) = (Cluster::initialized().await, Cluster::initialized().await);
    for cluster in [&shorter, &longer] {
        tokio::time::sleep(secs(1)).await;
        cluster.node(1).transfer_leader(2).await.expect("hands over");
    }
    for number in 0..10 {
        longer.propose(worker(), open_session(number)).await;
    }
    tokio::time::sleep(Duration::from_millis(1500)).await;
    let (follower, leader) = (longer.node(3), shorter.node(2));
    follower.read(Consistency::Lease).await.expect("reads");
    let [own, other] = [follower, leader].map(|it| it.0.divergence.history_end().expect("an end"));
    assert_eq!(own.leadership.map(|it| it.first), other.leadership.map(|it| it.first));
    assert!(own.id.index > other.id.index);

    lock(&longer.services).insert(2, leader.service());
    assert!(follower.read(Consistency::Lease).await.is_err(), "{own:?} {other:?}");
    assert_eq!(follower.0.divergence.differing_peers(), [2].into());
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_differ_form_no_quorum_and_both_say_so() {
    let (mut cluster, witness, disk) = lose_a_committed_entry(3).await;
    let leader = cluster.leader().await;
    let third = cluster.crash(leader);
    cluster.start(witness, disk).await;
    assert_no_leader_for_a_minute(&cluster).await;
    assert!(
        cluster.nodes.values().all(|(node, _)| node.condition() == Some(NodeCondition::Diverged))
    );
    cluster.start(leader, third).await;
    tokio::time::sleep(secs(10)).await;
    let conditions = cluster.node(cluster.leader().await).node_conditions();
    assert_eq!(conditions, [(witness, NodeCondition::Diverged)].into());
}

#[tokio::test(start_paused = true)]
async fn restored_node_votes_again_if_the_others_differ_from_each_other() {
    let (mut cluster, witness, disk) = lose_a_committed_entry(3).await;
    let leader = cluster.leader().await;
    let restored = 6 - witness - leader;
    tokio::time::sleep(secs(3)).await;
    let image = cluster.nodes[&restored].1.copy();
    image.crash(CrashSurvival::Nothing);
    let last = cluster.propose(worker(), open_session(300)).await;
    tokio::time::sleep(secs(3)).await;
    let expected = cluster.node(leader).hash_at(last.index).expect("applied");
    cluster.crash(restored);
    cluster.start(restored, image.restarted()).await;
    tokio::time::sleep(secs(20)).await;
    assert_eq!(cluster.node(restored).condition(), Some(NodeCondition::Restored));

    cluster.start(witness, disk).await;
    tokio::time::sleep(secs(20)).await;
    cluster.propose(worker(), open_session(301)).await;
    assert_eq!(cluster.node(restored).hash_at(last.index), Some(expected));
    assert_eq!(cluster.node(leader).node_conditions(), [(witness, NodeCondition::Diverged)].into());
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_hung_disk_resigns_and_is_named() {
    let cluster = Cluster::initialized().await;
    let hung = cluster.leader().await;
    lock(&cluster.sync_times).insert(hung, secs(60));
    cluster.propose(worker(), open_session(1)).await;
    tokio::time::sleep(secs(5)).await;
    let leader = cluster.leader().await;
    assert_ne!(leader, hung);
    assert_eq!(cluster.node(leader).node_conditions(), [(hung, NodeCondition::DiskHung)].into());
    assert!(!cluster.node(leader).metrics().voters_up.contains(&hung));
    lock(&cluster.sync_times).clear();
    tokio::time::sleep(secs(70)).await;
    assert_eq!(cluster.node(leader).node_conditions(), BTreeMap::new());
    cluster.wait_until_caught_up().await;
}

#[tokio::test(start_paused = true)]
async fn time_in_which_nothing_commits_does_not_count() {
    let mut cluster = Cluster::initialized().await;
    let hung = cluster.leader().await;
    let before = cluster.propose(worker(), open_session(1)).await.stamp.log;
    lock(&cluster.sync_times).insert(hung, secs(80));
    let disk = cluster.crash(hung % 3 + 1);
    tokio::time::sleep(secs(60)).await;
    lock(&cluster.sync_times).clear();
    cluster.start(hung % 3 + 1, disk).await;
    let after = cluster.propose(worker(), open_session(2)).await.stamp.log;
    assert!(after.since(before) < Millis::secs(3), "{before} {after}");
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_wrong_clock_resigns_only_once_its_disk_is_fast() {
    let cluster = Cluster::with_profile(Profile::Near).await;
    cluster.initialize().await;
    let first = cluster.leader().await;
    *lock(&cluster.sync_times) = (1..=3).map(|id| (id, Duration::from_millis(650))).collect();
    let keep_writing = async || {
        for number in 0..15 {
            cluster.propose(worker(), open_session(number)).await;
            tokio::time::sleep(secs(1)).await;
        }
        cluster.leader().await
    };
    assert_eq!(keep_writing().await, first);
    let (clock, peers) = (cluster.node(first).clock(), [first % 3 + 1, (first + 1) % 3 + 1]);
    let agreed = clock.wall() + Millis::secs(60);
    clock.set_peers(&peers, false);
    peers.iter().for_each(|peer| clock.record(*peer, agreed, Duration::ZERO));
    assert_eq!(keep_writing().await, first);
    lock(&cluster.sync_times).clear();
    assert_ne!(keep_writing().await, first);
}

#[tokio::test(start_paused = true)]
async fn slow_disks_commit_elect_and_are_named() {
    for profile in [Profile::Near, Profile::Wan] {
        let mut cluster = Cluster::with_profile(profile).await;
        cluster.initialize().await;
        *lock(&cluster.sync_times) = (1..=3).map(|id| (id, Duration::from_millis(650))).collect();
        let first = cluster.leader().await;
        for number in 0..30 {
            let proposal = Proposal::new(worker(), open_session(number));
            cluster.node(first).propose(proposal).await.expect("commits");
        }
        let conditions = cluster.node(first).node_conditions();
        assert_eq!(conditions.into_values().collect::<Vec<_>>(), [NodeCondition::DiskSlow; 3]);
        cluster.crash(first);
        cluster.propose(worker(), open_session(99)).await;
    }
}
