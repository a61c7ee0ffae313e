//! Applies entries to the test cluster, and checks each against the invariants in `machine.rs`.

use super::World;
use crate::controller::directive::{self, Directive};
use crate::controller::steps;
use crate::machine::notify::due;
use crate::machine::tests::sentences;
use crate::machine::{ApplyOutput, Machine};
use crate::model::command::{Command, Entry};
use crate::model::notify;
use crate::model::record::RecordKey;
use crate::model::users::Actor;
use crate::types::time::Stamp;
use crate::types::token::Token;
use std::sync::Arc;

/// The interval, in log indexes, at which ticks, renewals and reports are also applied to a copy of the state machine
/// to compare the results.
const COPY_CHECK_INTERVAL: u64 = 16;

impl World {
    /// Applies one entry, and checks the invariants that every entry must preserve.
    pub fn propose(&mut self, actor: Actor, command: Command) -> ApplyOutput {
        self.index += 1;
        let stamp = Stamp { log: self.now, wall: self.wall() };
        let entry = Entry { stamp, actor, via: None, request: None, command };
        // Most entries are routine, and copying the whole state is the slowest part of these tests.
        let routine = matches!(entry.command, Command::Tick | Command::Report(_))
            || entry.command.renewal().is_some();
        let copies = (!routine || self.index.is_multiple_of(COPY_CHECK_INTERVAL)).then(|| {
            // Models a node that installed a snapshot: its index is rebuilt from the records.
            let mut twin = Machine::default();
            let records = self.machine.keys();
            let records = records.iter().filter_map(|key| self.machine.record(key));
            records.for_each(|record| twin.load(record.to_record()));
            (self.machine.clone(), twin)
        });
        let before = (self.machine.last_change(), all_directives(&self.machine));
        let next = |machine: &Machine, in_flight: &[Arc<Entry>]| {
            steps::plan_ahead(machine, self.index, in_flight, steps::due_commands)
        };
        let predicted = (steps::is_any_promotion_under_way(&self.machine)
            && self.machine.may_change_state(&entry.command))
        .then(|| next(&self.machine, &[Arc::new(entry.clone())]));
        let applied = self.machine.apply(self.index, &entry);
        if let Some(predicted) = predicted {
            assert_eq!(
                predicted,
                next(&self.machine, &[]),
                "lookahead predicts the commands that follow an entry"
            );
        }
        if self.machine.last_change() == before.0 {
            assert_eq!(
                all_directives(&self.machine),
                before.1,
                "directives change only when last_change does"
            );
        }
        if let Some((mut shadow, mut twin)) = copies {
            let again = twin.apply(self.index, &entry);
            assert_eq!(again, applied, "apply is a function of the records");
            assert_eq!(twin, self.machine);
            for key in &applied.changed_records {
                match self.machine.record(key) {
                    Some(record) => shadow.load(record.to_record()),
                    None => shadow.forget_record(key),
                }
            }
            assert_eq!(shadow, self.machine, "changed names exactly the records that differ");
        }
        if applied.answer.is_ok() && begins_restore(&entry.command) {
            self.audit_verified_to = self.machine.audit_start().end;
        }
        let recent = self.machine.recent_promotions(notify::NOTICE_AGE_MAX);
        let due = due::due_deliveries_for_promotions(&self.machine, recent);
        assert_eq!(due::due_deliveries(&self.machine), due, "the index omits no due call");
        self.check_tokens();
        applied
    }

    fn check_tokens(&mut self) {
        for scope in self.machine.scopes().values() {
            let tokens: Vec<Token> = scope.history.iter().map(|epoch| epoch.token).collect();
            assert!(
                tokens.is_sorted() && tokens.windows(2).all(|w| w[0] < w[1]),
                "tokens only grow"
            );
            if let Some(lease) = &scope.lease {
                assert!(lease.token <= scope.highest);
            }
        }
        let new: Vec<_> = self
            .machine
            .audit()
            .range(self.audit_verified_to.seq + 1..)
            .map(|(_, e)| e.clone())
            .collect();
        new.iter().filter(|_| !self.is_random).for_each(sentences::check);
        let end = crate::model::audit::verify(self.audit_verified_to, &new);
        assert_eq!(end, Ok(self.machine.audit_head().end), "the audit chain verifies");
        self.audit_verified_to = self.machine.audit_head().end;
    }
}

/// Returns the directives of every known session.
fn all_directives(machine: &Machine) -> Vec<Vec<Directive>> {
    machine.sessions().keys().map(|key| directive::directives_for_session(machine, key)).collect()
}

impl Machine {
    /// Removes a record, as a store would.
    fn forget_record(&mut self, key: &RecordKey) {
        match key {
            RecordKey::Clock | RecordKey::AuditHead => {}
            RecordKey::Cluster => self.cluster = None,
            RecordKey::Region(name) => drop(self.health.regions.remove(name)),
            RecordKey::Session(key) => {
                if let Some(session) = self.leases.sessions.remove(key) {
                    self.index.remove_session(&session);
                }
            }
            RecordKey::Scope(id) => {
                if let Some(scope) = self.leases.scopes.remove(id) {
                    let holder = scope.lease.map(|lease| lease.holder);
                    self.index.update_holder(id, holder.as_ref(), None);
                }
            }
            RecordKey::Promotion(id) => drop(self.promotions.all.remove(id)),
            RecordKey::Request(key) => drop(self.requests.remove(key)),
            RecordKey::Review(id) => drop(self.forks.reviews.remove(id)),
            RecordKey::Audit(seq) => drop(self.audit.entries.remove(seq)),
            RecordKey::Rule(id) => drop(self.rules.changes.remove(id)),
            RecordKey::Retired(id) => drop(self.leases.retired_scopes.remove(id)),
            RecordKey::Incident(subject) => drop(self.health.incidents.remove(subject)),
            RecordKey::Restored => self.recovery.restored = None,
            RecordKey::Preference => self.rules.preferred_leader_regions.clear(),
            RecordKey::Receipt(call) => drop(self.notify.receipts.remove(call)),
            RecordKey::Drain(region) => drop(self.planned.drains.remove(region)),
            RecordKey::Glass(id) => drop(self.promotions.unreviewed_break_glass.remove(id)),
            RecordKey::Scheduled(id) => drop(self.planned.schedule.remove(id)),
            RecordKey::Reconciliation(id) => drop(self.forks.reconciliations.remove(id)),
            RecordKey::AuditMarks => self.audit.marks.clear(),
            RecordKey::Roster(_) => self.roster.signing.chain = Default::default(),
            RecordKey::Statement(id) => drop(self.roster.signing.statements.remove(id)),
            RecordKey::Proof(id) => drop(self.roster.signing.proofs.remove(id)),
            RecordKey::Enrollment => self.roster.signing.enrollment = Default::default(),
            RecordKey::Revocations => self.roster.signing.revoked.clear(),
            RecordKey::WorkerKeys => self.roster.worker_keys.clear(),
            RecordKey::LostSignatures => self.roster.lost_signatures.clear(),
            RecordKey::UserCertificates => self.roster.certificates.clear(),
            RecordKey::Drill(id) => drop(self.planned.drills.remove(id)),
            RecordKey::Job(id) => drop(self.leases.job_runs.remove(id)),
            RecordKey::Universe(id, venue) => {
                drop(self.market.universes.remove(&(id.clone(), venue.clone())))
            }
        }
    }
}

/// Returns whether a command begins a restore, which also resets the audit log.
fn begins_restore(command: &Command) -> bool {
    use crate::model::restore::Act;
    matches!(command, Command::Restore(restore) if matches!(restore.act, Act::Begin(_)))
}
