//! Cluster backup and restore.
//!
//! A backup encodes its records as the log does, and those of an earlier release are converted as they arrive. Like
//! initialization, a restore may be sent to any node with an empty disk. That node waits for the others, starts Raft
//! and proposes the backup in parts.

use super::init::node_addresses;
use super::{ReadQuery, Service};
use crate::caller::Caller;
use crate::problem::{ApiResult, RequestFailure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, Outcome};
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::model::record::Record;
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::restore::{Act, Begin, Finish, NodeAddress, Progress, Restore};
use cryptorun_core::model::users::Role;
use cryptorun_core::wire::{
    Accepted, Backup, RestoreFinishRequest, RestorePartRequest, RestoreRequest,
};
use cryptorun_raft::codec::record;

/// Version of the backup format.
const FORMAT: u32 = 1;

impl Service {
    /// Handles `GET /v1/cluster/backup`: returns state confirmed by a quorum or, with `alone`, this node's state
    /// including uncommitted entries.
    pub async fn backup(&self, alone: bool) -> ApiResult<Backup> {
        if alone {
            let unreadable =
                |error| RequestFailure::internal(format!("cannot read the log: {error}"));
            let alone = self.log().local_snapshot().await.map_err(unreadable)?;
            return encode_backup(&alone.machine, alone.index, alone.committed);
        }
        self.prepare_read(ReadQuery::default()).await?;
        self.read_machine(|machine, index| encode_backup(machine, index, index))
    }

    /// Handles `POST /v1/cluster/restore`: starts a restore. Any one node may receive it.
    pub async fn restore(&self, caller: &Caller, request: RestoreRequest) -> ApiResult<Accepted> {
        self.require_uninitialized()?;
        let begin = decode_begin(&request.begin)?;
        if begin.cluster.version > CLUSTER_VERSION {
            return Err(RequestFailure::conflict(format!(
                "the backup needs cluster version {}, and this release has {CLUSTER_VERSION}",
                begin.cluster.version
            )));
        }
        let person = begin.cluster.config.people.get(caller.require_user(Role::Admin)?);
        if !person.is_some_and(|person| person.has_global_role(Role::Admin)) {
            return Err(RequestFailure::not_allowed(&caller.actor, Role::Admin));
        }
        let addresses = self.node_addresses_of(&begin, &request.seats)?;
        if usize::try_from(request.expect) != Ok(addresses.len()) {
            return Err(RequestFailure::bad_request(format!(
                "expect {}: the backup is of a cluster with {} nodes",
                request.expect,
                addresses.len()
            )));
        }
        let initial = self.gather_voters(&addresses).await?;
        self.start_raft(&initial).await?;
        // A repeated request resumes the restore in progress.
        let next = self.read_machine(|machine, _| {
            let restored = machine.restored()?;
            let Progress::Arriving { next, .. } = restored.progress else { return None };
            let is_same =
                restored.backup == request.backup && Some(&restored.by) == caller.operator();
            is_same.then_some(next)
        });
        if let Some(next) = next {
            let index = *self.log().applied().borrow();
            return Ok(Accepted { index, outcome: Outcome::Restoring { next } });
        }
        let act = Act::Begin(Box::new(begin));
        let command = Command::Restore(Restore { backup: request.backup, act });
        self.submit_after_first_election(caller, command).await
    }

    /// Handles `POST /v1/cluster/restore/parts`.
    pub async fn restore_part(
        &self,
        caller: &Caller,
        request: RestorePartRequest,
    ) -> ApiResult<Accepted> {
        let mut records: Vec<Record> = request.audit.into_iter().map(Record::Audit).collect();
        for text in &request.records {
            records.push(decode_record(text)?);
        }
        let act = Act::Part { part: request.part, records };
        let command = Command::Restore(Restore { backup: request.backup, act });
        self.submit(caller, None, command).await
    }

    /// Handles `POST /v1/cluster/restore/finish`.
    pub async fn restore_finish(
        &self,
        caller: &Caller,
        request: RestoreFinishRequest,
    ) -> ApiResult<Accepted> {
        caller.require_user(Role::Admin)?;
        let begin =
            self.read_machine(|machine, _| match machine.restored().map(|r| &r.progress) {
                Some(Progress::Arriving { begin, .. }) => Ok(begin.clone()),
                _ => Err(RequestFailure::conflict("no restore is under way")),
            })?;
        let second = self.deps().platform.clock.wall().0 / 1000;
        let act = Act::Finish(Finish {
            parts: request.parts,
            id: self.generate_cluster_id(),
            incarnation: u32::try_from(second).unwrap_or(u32::MAX),
            seats: self.node_addresses_of(&begin, &request.seats)?,
        });
        let command = Command::Restore(Restore { backup: request.backup, act });
        let accepted = self.submit(caller, None, command).await?;
        tracing::warn!(actor = %caller.actor, index = accepted.index, "the cluster was restored");
        Ok(accepted)
    }

    /// Returns a node address for each region in the backup. A region that is listed in `moved` gets the address given
    /// there. Any other region gets its address from the backup, with the node id from `node.yaml`.
    fn node_addresses_of(
        &self,
        begin: &Begin,
        moved: &[NodeAddress],
    ) -> ApiResult<Vec<NodeAddress>> {
        let config = &begin.cluster.config;
        let peers = self.deps().peers.iter().map(|(node, at)| (&at.region, *node));
        let nodes: Vec<_> = peers.chain([(self.region(), self.log().node())]).collect();
        if let Some(region) =
            moved.iter().map(|it| &it.region).find(|it| !config.regions.contains_key(*it))
        {
            return Err(RequestFailure::bad_request(format!("the backup has no region {region}")));
        }
        let addresses = node_addresses(config).into_iter().map(|address| {
            let region = &address.region;
            if let Some(moved) = moved.iter().find(|it| it.region == *region) {
                return Ok(moved.clone());
            }
            let Some(&(_, node)) = nodes.iter().find(|(at, _)| *at == region) else {
                let reason =
                    format!("this node's file names no peer in {region}, as the backup does");
                return Err(RequestFailure::bad_request(reason));
            };
            Ok(NodeAddress { node, ..address })
        });
        addresses.collect()
    }
}

fn encode_backup(machine: &Machine, index: u64, committed: u64) -> ApiResult<Backup> {
    let (begin, records) = cryptorun_core::machine::backup(machine).ok_or(Refusal::NotFounded)?;
    let Begin { cluster, clock, audit, marks } = begin;
    let (name, id) = (cluster.config.name.clone(), cluster.id);
    let (version, incarnation) = (cluster.version, cluster.incarnation);
    let begin = [
        Record::Cluster(cluster),
        Record::Clock(clock),
        Record::AuditHead(audit),
        Record::AuditMarks(marks),
    ];
    Ok(Backup {
        format: FORMAT,
        cluster: name,
        id,
        version,
        incarnation,
        index,
        committed,
        taken: machine.now(),
        begin: begin.iter().map(encode_record).collect::<Result<_, _>>()?,
        records: records.iter().map(encode_record).collect::<Result<_, _>>()?,
        start: machine.audit_start().end,
        audit: machine.audit().values().cloned().collect(),
    })
}

fn encode_record(record: &Record) -> ApiResult<String> {
    let bytes = record::encode(record)
        .map_err(|error| RequestFailure::internal(format!("cannot write a record: {error}")))?;
    Ok(STANDARD.encode(bytes))
}

fn decode_record(text: &str) -> ApiResult<Record> {
    let bad = |why: String| {
        RequestFailure::bad_request(format!("a record of the backup cannot be read: {why}"))
    };
    let bytes = STANDARD.decode(text).map_err(|error| bad(error.to_string()))?;
    cryptorun_raft::migrate::decode_record(&bytes).map_err(|error| bad(error.to_string()))
}

fn decode_begin(texts: &[String]) -> ApiResult<Begin> {
    let records: Vec<Record> =
        texts.iter().map(|text| decode_record(text)).collect::<Result<_, _>>()?;
    use Record::{AuditHead, AuditMarks, Clock, Cluster};
    let Ok([Cluster(cluster), Clock(clock), AuditHead(audit), AuditMarks(marks)]) =
        <[Record; 4]>::try_from(records)
    else {
        let reason = "a backup begins with cluster, clock, and the audit's head and marks";
        return Err(RequestFailure::bad_request(reason));
    };
    Ok(Begin { cluster, clock, audit, marks })
}
