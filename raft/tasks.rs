//! A node's background tasks. They publish the leadership, advance `LogTime`, monitor the quorum,
//! save the state store, delete old segments, and fetch missing audit entries.

use crate::codec::rpc;
use crate::leadership::Leadership;
use crate::network::lane;
use crate::node::Inner;
use crate::propose::Proposal;
use crate::state_machine::SAVE_INTERVAL;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::next_confirmation;
use cryptorun_core::model::audit::{self, AuditEntry};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::LogTime;
use cryptorun_platform::lock;
use openraft_rt::{Instant, WatchReceiver};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often the leader advances `LogTime` while a lease, approval or anything else can expire.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between ticks while only sessions can expire and other entries advance `LogTime`. Each tick costs
/// every node a sync.
const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(10);
/// How often missing audit entries are requested again.
const AUDIT_FETCH_INTERVAL: Duration = Duration::from_secs(10);
const AUDIT_FETCH_BATCH_SIZE: u32 = 1000;
const AUDIT_FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts all background tasks. They are aborted when the node stops.
pub(crate) fn start(node: &Arc<Inner>) {
    let spawn = |name, task| node.register_task(node.platform.spawn.spawn(name, task));
    spawn("raft leadership", Box::pin(publish_leadership(node.clone())));
    spawn("raft members", Box::pin(crate::members::publish_members(node.clone())));
    spawn("raft tick", Box::pin(tick(node.clone())));
    spawn("raft resignation", Box::pin(crate::resignation::run(node.clone())));
    spawn("raft quorum", Box::pin(watch_quorum(node.clone())));
    spawn("raft recovery", Box::pin(crate::recovery::run(node.clone())));
    spawn("raft audit", Box::pin(maintain_logs(node.clone())));
    spawn("raft state", Box::pin(save_state(node.clone())));
    spawn("raft upgrade", Box::pin(crate::migrate::takeover::run(crate::Node(node.clone()))));
    spawn("raft elections", Box::pin(crate::elections::run(node.clone())));
}

/// Publishes [`Leadership`], which combines openraft's view of the leader with whether this node is ready to timestamp
/// entries as that leader.
async fn publish_leadership(node: Arc<Inner>) {
    let mut metrics = node.raft.server_metrics();
    let (mut anchors, mut is_unfit) = (node.log_time_anchor.clone(), node.is_unfit.subscribe());
    loop {
        let now = {
            let seen = metrics.borrow_watched();
            let vote = &seen.vote;
            let is_unfit = *is_unfit.borrow_and_update();
            let leader = seen.current_leader.filter(|id| !(is_unfit && *id == node.id));
            let leading =
                vote.committed && vote.leader_id.node_id == node.id && leader == Some(node.id);
            let anchor = *anchors.borrow_and_update();
            let may_propose =
                leading && anchor.is_some_and(|anchor| anchor.leader == vote.leader_id);
            Leadership { leader, term: vote.leader_id.term, leading, may_propose }
        };
        let before = *node.leadership.borrow();
        if now.may_propose && !(before.may_propose && before.term == now.term) {
            // Append a tick as the leadership's second entry, before any proposal, so that `LogTime` advances.
            node.append_tick().await;
        }
        node.leadership.send_if_modified(|known| std::mem::replace(known, now) != now);
        if before.leader != now.leader || before.term != now.term {
            tracing::info!(leader = now.leader, term = now.term, leading = now.leading, "leader");
        }
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { return },
            changed = anchors.changed() => if changed.is_err() { return },
            changed = is_unfit.changed() => if changed.is_err() { return },
        }
    }
}

/// Advances `LogTime` while something can expire, and exactly at the next deadline.
async fn tick(node: Arc<Inner>) {
    let (mut last_tick, mut wait) = (node.platform.clock.boot(), TICK_INTERVAL);
    let machine = node.machine.inner();
    loop {
        tokio::time::sleep(wait).await;
        let since_tick = node.platform.clock.boot() - last_tick;
        if node
            .log_time()
            .is_some_and(|now| machine.with_machine(|it| needs_tick(it, now, since_tick)))
        {
            last_tick = node.platform.clock.boot();
            let actor = Actor::Node(node.id);
            if let Err(error) = node.propose(Proposal::new(actor, Command::Tick)).await {
                tracing::debug!(%error, "tick");
            }
        }
        let to_deadline = node.log_time().map(|now| machine.with_machine(next_deadline).since(now));
        wait = to_deadline
            .map_or(TICK_INTERVAL, |it| it.to_duration().clamp(TICK_INTERVAL / 50, TICK_INTERVAL));
    }
}

/// Returns when a lease ends or a failover becomes possible.
fn next_deadline(machine: &Machine) -> LogTime {
    let confirmed = next_confirmation(machine).map(|span| LogTime(machine.now().log.0 + span.0));
    confirmed.into_iter().fold(machine.next_expiry(), LogTime::min)
}

fn needs_tick(machine: &Machine, now: LogTime, since_tick: Duration) -> bool {
    let has_deadline = machine.scopes().values().any(|scope| scope.pause.is_some())
        || machine.open_promotions().next().is_some()
        || machine.rules().values().rev().any(|rule| rule.is_open());
    let has_sessions = !machine.sessions().is_empty()
        || machine.scopes().values().any(|scope| scope.lease.is_some());
    // A vacant scope waits for the detection time, which passes only with entries.
    let is_time_needed = since_tick >= IDLE_TICK_INTERVAL
        || machine.scopes().values().any(|it| it.lease.is_none() && !it.id.is_application())
        || now.since(machine.now().log).to_duration() >= TICK_INTERVAL
        || next_deadline(machine) <= now;
    has_deadline || has_sessions && is_time_needed
}

/// Periodically writes the state machine's changes to the state store.
async fn save_state(node: Arc<Inner>) {
    loop {
        tokio::time::sleep(SAVE_INTERVAL).await;
        node.machine.inner().save_state().await;
    }
}

/// Tracks since when this node has had no quorum. A leader has a quorum while it receives acknowledgements and its
/// entries commit. A follower has a quorum while it receives the leader's appends. The last such contact stays valid
/// across a change of leader, so a leadership transfer is no loss of quorum.
async fn watch_quorum(node: Arc<Inner>) {
    // While the log has uncommitted entries, this holds the commit index and the time since which it has not advanced.
    let mut waiting = None;
    loop {
        tokio::time::sleep(node.timing.heartbeat.to_duration()).await;
        let now = node.platform.clock.boot();
        let leader = node.leadership.borrow().leader;
        let age = node.time_since_quorum_contact();
        let committed = node.commit_index_if_entries_pending().filter(|_| leader == Some(node.id));
        let unchanged = waiting.filter(|(index, _)| Some(*index) == committed);
        waiting = unchanged.or(committed.map(|index| (index, now)));
        let is_stalled =
            waiting.is_some_and(|(_, since)| now - since > node.timing.ttl.to_duration());
        if is_stalled && !node.is_stalled.load(Ordering::Relaxed) {
            tracing::error!(committed, "nothing commits; check the nodes' disks");
        }
        node.is_stalled.store(is_stalled, Ordering::Relaxed);
        let has_quorum =
            !is_stalled && age.is_some_and(|age| age < node.timing.stall_limit().to_duration());
        node.recovery.set_has_quorum(has_quorum);
        let mut lost = lock(&node.quorum_lost_since);
        *lost = if has_quorum { None } else { lost.or(Some(now)) };
    }
}

impl Inner {
    /// Returns how long ago this node last had contact with a quorum, under the current leader or an earlier one.
    pub fn time_since_quorum_contact(&self) -> Option<Duration> {
        let now = self.platform.clock.boot();
        let (leader, ack_age) = (self.leadership.borrow().leader, self.time_since_quorum_ack());
        let age = match leader {
            Some(leader) if leader == self.id => ack_age,
            Some(leader) => self.last_append_from(leader).map(|at| now - at),
            None => None,
        };
        let mut last = lock(&self.last_quorum_contact);
        let earlier = last.map(|(seen, age)| age + (now - seen));
        *last = age.into_iter().chain(earlier).min().map(|age| (now, age));
        last.map(|(_, age)| age)
    }

    /// Returns how long ago a quorum last acknowledged this node as leader.
    pub fn time_since_quorum_ack(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        if now.membership_config.voter_ids().eq([self.id]) {
            return Some(Duration::ZERO);
        }
        let ack = now
            .last_quorum_acked
            .and_then(|at| tokio::time::Instant::now().checked_sub(at.elapsed()));
        lock(&self.ack_age).of(ack, self.platform.clock.boot())
    }

    /// Returns the index of the last committed entry, if the log has later ones.
    fn commit_index_if_entries_pending(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let committed = now.local_committed.map_or(0, |id| id.index);
        (now.last_log_index > Some(committed)).then_some(committed)
    }

    fn other_members(&self) -> Vec<u64> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        now.membership_config.nodes().map(|(id, _)| *id).filter(|id| *id != self.id).collect()
    }
}

/// Deletes the segments of purged and pruned entries, and fetches from peers the audit entries that this node skipped by
/// installing a snapshot.
async fn maintain_logs(node: Arc<Inner>) {
    loop {
        let gap = node.machine.inner().audit_gap_detected.notified();
        drop(tokio::time::timeout(AUDIT_FETCH_INTERVAL, gap).await);
        let (log, blocking) = (node.log.clone(), node.machine.inner().blocking);
        if let Err(error) = blocking.run(move || log.remove_purged_segments()).await {
            tracing::warn!(%error, "cannot delete old segments of the Raft log");
        }
        let audit = node.machine.inner().audit.clone();
        let removed = blocking.run(move || audit.remove_pruned_segments()).await;
        match removed {
            Ok(0) => {}
            Ok(segments) => tracing::info!(segments, "pruning audit entries past their retention"),
            Err(error) => tracing::warn!(%error, "cannot prune old audit entries"),
        }
        for peer in node.other_members() {
            while let Some(missing) = missing_audit_range(&node) {
                let before = missing.start;
                if let Err(error) = fetch_audit_entries(&node, peer, missing).await {
                    tracing::debug!(peer, why = error.to_string(), "cannot fetch audit entries");
                    break;
                }
                if node.machine.inner().audit.last_contiguous_seq() < before {
                    break;
                }
            }
        }
    }
}

fn missing_audit_range(node: &Inner) -> Option<Range<u64>> {
    let machine = node.machine.inner();
    machine.audit.missing_range(machine.with_machine(|machine| machine.audit_head().end.seq))
}

async fn fetch_audit_entries(node: &Inner, peer: u64, range: Range<u64>) -> io::Result<()> {
    let count =
        u32::try_from(range.end - range.start).unwrap_or(u32::MAX).min(AUDIT_FETCH_BATCH_SIZE);
    let body = rpc::encode_audit_fetch(range.start, count).map_err(io::Error::other)?;
    let response = node.peers.call(peer, lane::AUDIT, body.into(), AUDIT_FETCH_TIMEOUT).await;
    let response = response.map_err(io::Error::other)?;
    let mut entries = rpc::decode_audit_entries(&response).map_err(io::Error::other)?;
    entries.retain(|entry| range.contains(&entry.seq));
    if entries.is_empty() {
        return Err(io::Error::other("it has none"));
    }
    let begins = node.machine.inner().with_machine(|machine| machine.audit_start().end);
    let start = match range.start.saturating_sub(1) {
        last if last == begins.seq => begins,
        last => match node.read_audit(last, 1).await?.pop() {
            Some(AuditEntry { seq, hash, .. }) => Position { seq, hash },
            None => return Err(io::Error::other(format!("entry {last} is not here"))),
        },
    };
    audit::verify(start, &entries)
        .map_err(|seq| io::Error::other(format!("entry {seq} does not fit the chain")))?;
    node.machine.inner().audit.put(entries);
    Ok(())
}
