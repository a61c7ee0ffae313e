//! Cluster backup and restore.
//!
//! A backup encodes its records as the log does, so any version that can read the log can read the backup. Like
//! initialization, a restore may be sent to any node with an empty disk. That node waits for the others, starts Raft
//! and proposes the backup in parts.

use super::init::InitialVoters;
use super::{Api, ReadQuery};
use crate::caller::Caller;
use crate::problem::ApiError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, Outcome};
use cryptorun_core::model::record::Record;
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::restore::{Act, Begin, Finish, NodeAddress, Progress, Restore};
use cryptorun_core::model::users::Role;
use cryptorun_core::wire::{
    Accepted, Backup, Consistency, RestoreFinishRequest, RestorePartRequest, RestoreRequest,
};
use cryptorun_raft::codec::record;

/// Version of the backup format.
const FORMAT: u32 = 1;

impl Api {
    /// Handles `GET /v1/cluster/backup`: returns state confirmed by a quorum or, with `alone`, this node's state
    /// including uncommitted entries.
    pub async fn backup(&self, alone: bool) -> Result<Backup, ApiError> {
        if alone {
            let cannot =
                |error| ApiError::Internal { why: format!("cannot read the log: {error}") };
            let alone = self.log().local_snapshot().await.map_err(cannot)?;
            return encode_backup(&alone.machine, alone.index, alone.committed);
        }
        self.prepare_read(ReadQuery { consistency: Consistency::Linearizable, wait_index: None })
            .await?;
        self.read_machine(|machine, index| encode_backup(machine, index, index))
    }

    /// Handles `POST /v1/cluster/restore`: starts a restore. Any one node may receive it.
    pub async fn restore(
        &self,
        caller: &Caller,
        request: RestoreRequest,
    ) -> Result<Accepted, ApiError> {
        if let Some(id) =
            self.read_machine(|machine, _| machine.cluster().map(|cluster| cluster.id))
        {
            return Err(Refusal::AlreadyFounded { id }.into());
        }
        let begin = decode_begin(&request.begin)?;
        let who =
            caller.operator().ok_or_else(|| ApiError::not_allowed(&caller.actor, Role::Admin));
        let person = begin.cluster.config.people.get(who?);
        if !person.is_some_and(|person| person.has_global_role(Role::Admin)) {
            return Err(ApiError::not_allowed(&caller.actor, Role::Admin));
        }
        let addresses = self.node_addresses_of(&begin, &request.seats)?;
        if usize::try_from(request.expect) != Ok(addresses.len()) {
            return Err(ApiError::bad_request(format!(
                "expect {}: the backup is of a cluster with {} nodes",
                request.expect,
                addresses.len()
            )));
        }
        let gathered: InitialVoters = self.gather_voters(&addresses).await?;
        let needs = begin.cluster.version;
        if gathered.version < needs {
            return Err(ApiError::Conflict {
                why: format!(
                    "the backup needs cluster version {needs}, and a node supports only up to {}",
                    gathered.version
                ),
            });
        }
        self.start_raft(&gathered).await?;
        // A repeated request resumes the restore in progress.
        let next = self.read_machine(|machine, _| match machine.restored() {
            Some(restored)
                if restored.backup == request.backup && Some(&restored.by) == caller.operator() =>
            {
                match restored.progress {
                    Progress::Arriving { next, .. } => Some(next),
                    _ => None,
                }
            }
            _ => None,
        });
        if let Some(next) = next {
            let index = *self.log().applied().borrow();
            return Ok(Accepted { index, outcome: Outcome::Restoring { next } });
        }
        let act = Act::Begin(Box::new(begin));
        let command = Command::Restore(Restore { backup: request.backup, act });
        let (index, outcome) = self.submit_after_first_election(caller, command).await?;
        Ok(Accepted { index, outcome })
    }

    /// Handles `POST /v1/cluster/restore/parts`.
    pub async fn restore_part(
        &self,
        caller: &Caller,
        request: RestorePartRequest,
    ) -> Result<Accepted, ApiError> {
        let mut records: Vec<Record> = request.audit.into_iter().map(Record::Audit).collect();
        for text in &request.records {
            records.push(decode_record(text)?);
        }
        let act = Act::Part { part: request.part, records };
        let command = Command::Restore(Restore { backup: request.backup, act });
        self.submit_accepted(caller, None, command).await
    }

    /// Handles `POST /v1/cluster/restore/finish`.
    pub async fn restore_finish(
        &self,
        caller: &Caller,
        request: RestoreFinishRequest,
    ) -> Result<Accepted, ApiError> {
        caller.operator().ok_or_else(|| ApiError::not_allowed(&caller.actor, Role::Admin))?;
        let begin =
            self.read_machine(|machine, _| match machine.restored().map(|r| &r.progress) {
                Some(Progress::Arriving { begin, .. }) => Ok(begin.clone()),
                _ => Err(ApiError::Conflict { why: "no restore is under way".to_owned() }),
            })?;
        let second = self.deps().platform.clock.wall().0 / 1000;
        let act = Act::Finish(Finish {
            parts: request.parts,
            id: self.generate_cluster_id(),
            incarnation: u32::try_from(second).unwrap_or(u32::MAX),
            seats: self.node_addresses_of(&begin, &request.seats)?,
        });
        let command = Command::Restore(Restore { backup: request.backup, act });
        let accepted = self.submit_accepted(caller, None, command).await?;
        tracing::warn!(actor = %caller.actor, index = accepted.index, "the cluster was restored");
        Ok(accepted)
    }

    /// Returns a node address for each region in the backup: its entry in `moved`, or else the backup's address with
    /// the node id from `node.yaml`.
    fn node_addresses_of(
        &self,
        begin: &Begin,
        moved: &[NodeAddress],
    ) -> Result<Vec<NodeAddress>, ApiError> {
        let config = &begin.cluster.config;
        let own = (self.deps().region.clone(), self.log().node());
        let nodes: Vec<_> = self
            .deps()
            .peers
            .iter()
            .map(|(node, at)| (at.region.clone(), *node))
            .chain([own])
            .collect();
        if let Some(address) =
            moved.iter().find(|address| !config.regions.contains_key(&address.region))
        {
            return Err(ApiError::bad_request(format!(
                "the backup has no region {}",
                address.region
            )));
        }
        let addresses = config.regions.iter().map(|(region, known)| {
            if let Some(address) = moved.iter().find(|address| address.region == *region) {
                return Ok(address.clone());
            }
            let node = nodes.iter().find(|(there, _)| there == region).map(|(_, node)| *node);
            let missing = || {
                ApiError::bad_request(format!(
                    "this node's file names no peer in {region}, as the backup does"
                ))
            };
            Ok(NodeAddress {
                region: region.clone(),
                node: node.ok_or_else(missing)?,
                raft: known.raft.clone(),
                api: known.api.clone(),
            })
        });
        addresses.collect()
    }
}

fn encode_backup(machine: &Machine, index: u64, committed: u64) -> Result<Backup, ApiError> {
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

fn encode_record(record: &Record) -> Result<String, ApiError> {
    let bytes = record::encode(record)
        .map_err(|error| ApiError::Internal { why: format!("cannot write a record: {error}") })?;
    Ok(STANDARD.encode(bytes))
}

fn decode_record(text: &str) -> Result<Record, ApiError> {
    let bad = |why: String| {
        ApiError::bad_request(format!("a record of the backup cannot be read: {why}"))
    };
    let bytes = STANDARD.decode(text).map_err(|error| bad(error.to_string()))?;
    record::decode(&bytes).map_err(|error| bad(error.to_string()))
}

fn decode_begin(texts: &[String]) -> Result<Begin, ApiError> {
    let records: Vec<Record> =
        texts.iter().map(|text| decode_record(text)).collect::<Result<_, _>>()?;
    match <[Record; 4]>::try_from(records) {
        Ok(
            [
                Record::Cluster(cluster),
                Record::Clock(clock),
                Record::AuditHead(audit),
                Record::AuditMarks(marks),
            ],
        ) => Ok(Begin { cluster, clock, audit, marks }),
        _ => Err(ApiError::bad_request(
            "a backup begins with cluster, clock, and the audit's head and marks",
        )),
    }
}
