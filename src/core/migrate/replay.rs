//! Rebuilds an earlier release's state from its stored records and from the log entries that follow them.
//!
//! A killed node has its last decisions only in the log, so they are applied again. Today's rules decide these entries
//! as release 0.5.0 did, and [`sentences`] gives its audit entries. That matters because a statement's nonce follows
//! from the audit chain: with other words, the signatures in the log would not verify.

use super::layout::Reader;
use super::{MigrateError, fields, from_json, sentences};
use crate::machine::{ApplyContext, Machine};
use crate::model::audit::{self, AuditEntry};
use crate::model::command::renewal::{RenewChanges, patched};
use crate::model::command::{
    Command, CommandResult, Entry, Initialize, Outcome, ProposeRules, Renew,
};
use crate::model::promotion::Reason;
use crate::model::record::{Record, RecordKey, Request, RequestKey};
use crate::model::restore::{Begin, Restored};
use crate::model::rules::RuleDiff;
use crate::model::scope::ScopeId;
use crate::model::session::SessionKey;
use crate::model::statement::AUDIT_SIGNED;
use crate::model::users::{Actor, Role};
use crate::types::time::{Stamp, WallTime};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The encoding of the report of a session that has not renewed yet.
const EMPTY_REPORT: [u8; 76] = [0; 76];
/// The first cluster version whose workers kept their instance id through a restart.
const STABLE_INSTANCES_FROM: u32 = 4;

/// An earlier release's state machine, as far as it has been loaded and replayed.
#[derive(Clone, Default)]
pub struct Replay {
    machine: Machine,
    /// The stored bytes of each session's report.
    reports: BTreeMap<SessionKey, Vec<u8>>,
    /// The reservations that the replay has refused. Rules before release 0.5.0 may have allowed them.
    refused_reservations: BTreeMap<ScopeId, u64>,
    /// The last audit entry of the stored records.
    stored_audit_end: u64,
}

/// The converted state, in the form in which it enters the new log.
pub struct Converted {
    pub begin: Begin,
    /// The audit entries, and then all other records.
    pub records: Vec<Record>,
    /// The audit entries that only the replay has produced. They follow those in `records`.
    pub replayed_audit: Vec<AuditEntry>,
    pub restored: Option<Restored>,
}

#[derive(Deserialize)]
struct Head {
    stamp: Stamp,
    actor: Actor,
    via: Option<u64>,
    request: Option<RequestKey>,
}

impl Replay {
    /// Adds a stored record, given as the body of its frame.
    pub fn load(&mut self, body: &[u8]) -> Result<(), MigrateError> {
        let mut reader = Reader::new(body);
        let record = from_json("Record", reader.tagged("Record", 1)?)?;
        match &record {
            Record::Session(session) => {
                drop(self.reports.insert(session.key.clone(), reader.report.to_vec()))
            }
            Record::AuditHead(head) => self.stored_audit_end = head.end.seq,
            _ => {}
        }
        self.machine.load(record);
        Ok(())
    }

    /// Applies a log entry, given as its head and as its command's tag and payload.
    pub fn apply(&mut self, index: u64, head: &[u8], command: &[u8]) -> Result<(), MigrateError> {
        let Head { stamp, actor, via, request } =
            from_json("Head", Reader::new(head).whole("Head")?)?;
        let mut reader = Reader::new(command);
        let (command, version) = read_command(reader.tagged("Command", 2)?)?;
        let (command, report) = match command {
            Command::RenewChanges(changes) => self.expand(&changes)?,
            command => (with_typed_reason(command, &actor), reader.report.to_vec()),
        };
        let renewal = command.renewal().map(|(session, seq)| (session.clone(), seq));
        let renewal = renewal.filter(|(session, seq)| self.renew_seq(session) != Some(*seq));
        let entry = Entry { stamp, actor, via, request, command };
        let mut handle = |machine: &mut Machine, context: &mut ApplyContext, command: &Command| {
            machine.forget_lapses();
            apply_command(machine, context, command, version)
        };
        let answer =
            self.machine.apply_with(index, &entry, sentences::released, &mut handle).answer;
        match (entry.command, renewal, answer) {
            (Command::Reserve(reserve), _, Err(_)) => {
                *self.refused_reservations.entry(reserve.scope).or_default() += 1
            }
            (_, Some((session, _)), Ok(_)) => drop(self.reports.insert(session, report)),
            _ => {}
        }
        Ok(())
    }

    /// Returns whether the earlier release's cluster was initialized.
    pub fn is_initialized(&self) -> bool {
        self.machine.cluster().is_some()
    }

    /// Returns the number of the first audit entry that [`Self::finish`] needs and that `recorded` lacks, or of the
    /// entry after all of them.
    pub fn first_missing_audit(&self, recorded: &BTreeMap<u64, AuditEntry>) -> u64 {
        let is_known = |seq: &u64| recorded.contains_key(seq) || self.stored_audit(*seq).is_some();
        (self.machine.audit_start().end.seq + 1..).find(|seq| !is_known(seq)).unwrap_or(u64::MAX)
    }

    /// Ends the replay. `recorded` has the entries of the nodes' audit logs, which are never rewritten.
    ///
    /// # Errors
    /// The audit log has a gap, or records a signature that the replay has refused.
    pub fn finish(
        &self,
        recorded: &BTreeMap<u64, AuditEntry>,
    ) -> Result<Option<Converted>, MigrateError> {
        let Self { machine, stored_audit_end, .. } = self;
        let Some(mut cluster) = machine.cluster().cloned() else { return Ok(None) };
        let (mut head, missing) = (machine.audit_start(), self.first_missing_audit(recorded));
        let known = (head.end.seq + 1..missing)
            .filter_map(|seq| self.stored_audit(seq).or(recorded.get(&seq)));
        let known: Vec<AuditEntry> = known.cloned().collect();
        audit::verify(head.end, &known).map_err(MigrateError::Audit)?;
        known.iter().for_each(|entry| head.advance_to(entry));
        if head.end.seq < *stored_audit_end {
            return Err(MigrateError::Audit(missing));
        }
        let replayed = || machine.audit().range(stored_audit_end + 1..).map(|(_, entry)| entry);
        let is_signature =
            |it: &&AuditEntry| it.action == AUDIT_SIGNED && it.seq > *stored_audit_end;
        let is_refused = |it: &&AuditEntry| {
            replayed().any(|own| own.index == it.index && own.action == "refused")
        };
        if let Some(lost) = known.iter().filter(is_signature).find(is_refused) {
            return Err(MigrateError::Signature(lost.index));
        }
        // The recorded entries may end in the middle of a log entry's.
        let last = known.last().filter(|it| it.seq > *stored_audit_end).map_or(0, |it| it.index);
        let of_last = known.iter().rev().take_while(|it| it.index == last).count();
        let rest = replayed()
            .filter(|it| it.index == last)
            .skip(of_last)
            .chain(replayed().filter(|it| it.index > last));
        let mut end = head.clone();
        let replayed_audit: Vec<_> = rest.map(|entry| end.append(entry.clone())).collect();

        // The first version that the audit log names is the one at which the cluster began.
        let first_version =
            known.iter().chain(&replayed_audit).find(|it| it.action == "cluster_version");
        cluster.awaits_new_keys = true;
        cluster.awaits_roster = first_version
            .is_none_or(|it| it.subject.parse().is_ok_and(|it: u64| it < fields::SIGNING_FROM));
        let mut marks = machine.audit_marks().to_vec();
        marks.retain(|mark| end == *machine.audit_head() || mark.head.end.seq <= *stored_audit_end);
        let mut records: Vec<Record> = known.into_iter().map(Record::Audit).collect();
        records.extend(machine.keys().iter().filter_map(|key| self.converted_record(key)));
        let begin = Begin { cluster, clock: machine.clock(), audit: end, marks };
        Ok(Some(Converted {
            begin,
            records,
            replayed_audit,
            restored: machine.restored().cloned(),
        }))
    }

    fn converted_record(&self, key: &RecordKey) -> Option<Record> {
        match self.machine.record(key)?.to_record() {
            Record::Clock(_)
            | Record::Cluster(_)
            | Record::AuditHead(_)
            | Record::AuditMarks(_)
            | Record::Audit(_)
            | Record::Restored(_) => None,
            Record::Scope(mut scope) => {
                scope.highest.epoch += self.refused_reservations.get(&scope.id).unwrap_or(&0);
                Some(Record::Scope(scope))
            }
            Record::Request(request) => {
                Some(Record::Request(Request { command: Request::ANY_COMMAND, ..request }))
            }
            record => Some(record),
        }
    }

    fn stored_audit(&self, seq: u64) -> Option<&AuditEntry> {
        self.machine.audit().get(&seq).filter(|_| seq <= self.stored_audit_end)
    }

    fn renew_seq(&self, session: &SessionKey) -> Option<u64> {
        self.machine.sessions().get(session).map(|it| it.renew_seq)
    }

    /// Returns the whole renewal and the bytes of its report. One that does not follow the last has an empty report.
    fn expand(
        &self,
        RenewChanges { session, seq, changes }: &RenewChanges,
    ) -> Result<(Command, Vec<u8>), MigrateError> {
        let bytes = match self.renew_seq(session).filter(|last| last + 1 == *seq) {
            Some(0) => patched(EMPTY_REPORT.to_vec(), changes),
            Some(_) => self.reports.get(session).and_then(|last| patched(last.clone(), changes)),
            None => Some(EMPTY_REPORT.to_vec()),
        };
        let bytes = bytes.ok_or_else(|| MigrateError::Layout("renewal".to_owned()))?;
        let report = from_json("WorkerReport", Reader::new(&bytes).whole("WorkerReport")?)?;
        Ok((Command::Renew(Renew { session: session.clone(), seq: *seq, report }), bytes))
    }
}

/// Returns today's command, and the cluster version that the stored one has set, if any.
pub(super) fn read_command(stored: Value) -> Result<(Command, Option<u32>), MigrateError> {
    let initialize = |found: &Value, key: &Value| {
        let (id, config) = (&found["id"], &found["config"]);
        json!({ "Initialize": { "id": id, "config": config, "key": key } })
    };
    let (command, version) = match stored
        .as_object()
        .and_then(|it| it.iter().next())
        .map(|(name, it)| (name.as_str(), it))
    {
        Some(("Found", it)) => (initialize(it, &Value::Null), &Value::Null),
        Some(("Initialize", it)) => (initialize(&it["cluster"], &Value::Null), &it["version"]),
        Some(("InitializeSigned", it)) => {
            (initialize(&it["init"]["cluster"], &it["key"]), &it["init"]["version"])
        }
        Some(("SetClusterVersion", it)) => (json!("Tick"), &it["version"]),
        _ => return Ok((from_json("Command", stored)?, None)),
    };
    Ok((from_json("Command", command)?, u32::deserialize(version).ok()))
}

fn with_typed_reason(mut command: Command, actor: &Actor) -> Command {
    if let (Command::RequestPromotion(request), Actor::Controller) = (&mut command, actor)
        && let Some(Reason::Text(text)) = &request.reason
        && let Some((Ok(rule), Ok(due))) =
            fields::drill_of(text).map(|(rule, due)| (rule.parse(), WallTime::parse(due)))
    {
        request.reason = Some(Reason::Drill { rule, due });
    }
    command
}

/// Applies a command as today, except for the steps by which earlier releases raised their cluster version.
fn apply_command(
    machine: &mut Machine,
    context: &mut ApplyContext,
    command: &Command,
    version: Option<u32>,
) -> CommandResult {
    match command {
        Command::Initialize(init) => {
            machine.dispatch(
                context,
                &Command::Initialize(Initialize { key: None, ..init.clone() }),
            )?;
            machine.cluster.iter_mut().for_each(|cluster| cluster.version = 1);
            version.into_iter().for_each(|version| raise_version(machine, context, version));
            init.key
                .as_ref()
                .map_or(Ok(Outcome::Done), |key| machine.request_first_roster(context, key))
        }
        Command::Tick if version.is_some() => {
            version.into_iter().for_each(|version| raise_version(machine, context, version));
            Ok(Outcome::Done)
        }
        Command::ProposeRules(ProposeRules {
            change: change @ RuleDiff::ClusterVersion { .. },
            reason,
        }) => {
            let user = context.require_user(Role::Admin)?;
            let id =
                machine.open_rule(context, Actor::Person(user), change.clone(), reason.clone());
            machine.apply_rule_if_approved(context, id)
        }
        Command::OpenSession(open)
            if machine.cluster().is_some_and(|it| it.version < STABLE_INSTANCES_FROM) =>
        {
            let earlier = machine
                .sessions_of(&open.session)
                .filter(|it| it.key != open.session && it.region == open.region);
            machine.bar_sessions(context, earlier.map(|it| it.key.clone()).collect());
            machine.dispatch(context, command)
        }
        _ => machine.dispatch(context, command),
    }
}

fn raise_version(machine: &mut Machine, context: &mut ApplyContext, version: u32) {
    let Some(cluster) = &mut machine.cluster else { return };
    let detail = format!("was {}", std::mem::replace(&mut cluster.version, version));
    machine.append_audit(context, "cluster_version", &version.to_string(), &detail);
}
