//! The state as records, which stores and snapshots hold.

use crate::machine::Machine;
use crate::model::enrollment::Enrollment;
use crate::model::record::{Record, RecordKey, RecordRef};

impl Machine {
    pub fn record(&self, key: &RecordKey) -> Option<RecordRef<'_>> {
        match key {
            RecordKey::Clock => Some(RecordRef::Clock(&self.clock)),
            RecordKey::Cluster => self.cluster.as_ref().map(RecordRef::Cluster),
            RecordKey::Region(name) => self.health.regions.get(name).map(RecordRef::Region),
            RecordKey::Session(key) => self.leases.sessions.get(key).map(RecordRef::Session),
            RecordKey::Scope(id) => self.leases.scopes.get(id).map(RecordRef::Scope),
            RecordKey::Promotion(id) => self.promotions.all.get(id).map(RecordRef::Promotion),
            RecordKey::Request(key) => self.requests.get(key).map(RecordRef::Request),
            RecordKey::Review(id) => self.forks.reviews.get(id).map(RecordRef::Review),
            RecordKey::AuditHead => Some(RecordRef::AuditHead(&self.audit.head)),
            RecordKey::Audit(seq) => self.audit.entries.get(seq).map(RecordRef::Audit),
            RecordKey::Rule(id) => self.rules.changes.get(id).map(RecordRef::Rule),
            RecordKey::Restored => self.recovery.restored.as_ref().map(RecordRef::Restored),
            RecordKey::Preference => {
                non_empty(&self.rules.preferred_leader_regions).map(RecordRef::Preference)
            }
            RecordKey::Receipt(key) => self.notify.receipts.get(key).map(RecordRef::Receipt),
            RecordKey::Drain(region) => self.planned.drains.get(region).map(RecordRef::Drain),
            RecordKey::Glass(id) => {
                self.promotions.unreviewed_break_glass.get(id).map(RecordRef::Glass)
            }
            RecordKey::Scheduled(id) => self.planned.schedule.get(id).map(RecordRef::Scheduled),
            RecordKey::Reconciliation(id) => {
                self.forks.reconciliations.get(id).map(RecordRef::Reconciliation)
            }
            RecordKey::Retired(id) => self.leases.retired_scopes.get(id).map(RecordRef::Retired),
            RecordKey::Incident(subject) => {
                self.health.incidents.get(subject).map(RecordRef::Incident)
            }
            RecordKey::AuditMarks => non_empty(&self.audit.marks).map(RecordRef::AuditMarks),
            RecordKey::Roster(number) => {
                self.roster.signing.chain.entry(*number).map(|it| RecordRef::Roster(&it.record))
            }
            RecordKey::Statement(id) => {
                self.roster.signing.statements.get(id).map(RecordRef::Statement)
            }
            RecordKey::Proof(id) => self.roster.signing.proofs.get(id).map(RecordRef::Proof),
            RecordKey::Enrollment => Some(&self.roster.signing.enrollment)
                .filter(|it| **it != Enrollment::default())
                .map(RecordRef::Enrollment),
            RecordKey::Revocations => Some(&self.roster.signing.revoked)
                .filter(|it| !it.is_empty())
                .map(RecordRef::Revocations),
            RecordKey::Drill(scope) => self.planned.drills.get(scope).map(RecordRef::Drill),
            RecordKey::WorkerKeys => non_empty(&self.roster.worker_keys).map(RecordRef::WorkerKeys),
            RecordKey::LostSignatures => {
                non_empty(&self.roster.lost_signatures).map(RecordRef::LostSignatures)
            }
            RecordKey::UserCertificates => {
                non_empty(&self.roster.certificates).map(RecordRef::UserCertificates)
            }
            RecordKey::Job(scope) => self.leases.job_runs.get(scope).map(RecordRef::Job),
            RecordKey::Universe(scope, venue) => {
                self.market.universes.get(&(scope.clone(), venue.clone())).map(RecordRef::Universe)
            }
        }
    }

    /// Returns the keys of all records, in order.
    pub fn keys(&self) -> Vec<RecordKey> {
        let mut keys = vec![RecordKey::Clock];
        keys.extend(self.cluster.iter().map(|_| RecordKey::Cluster));
        keys.extend(self.health.regions.keys().cloned().map(RecordKey::Region));
        keys.extend(self.leases.sessions.keys().cloned().map(RecordKey::Session));
        keys.extend(self.leases.scopes.keys().cloned().map(RecordKey::Scope));
        keys.extend(self.promotions.all.keys().copied().map(RecordKey::Promotion));
        keys.extend(self.requests.keys().cloned().map(RecordKey::Request));
        keys.extend(self.forks.reviews.keys().copied().map(RecordKey::Review));
        keys.push(RecordKey::AuditHead);
        keys.extend(self.audit.entries.keys().copied().map(RecordKey::Audit));
        keys.extend(self.rules.changes.keys().copied().map(RecordKey::Rule));
        keys.extend(self.recovery.restored.iter().map(|_| RecordKey::Restored));
        if !self.rules.preferred_leader_regions.is_empty() {
            keys.push(RecordKey::Preference);
        }
        keys.extend(self.notify.receipts.keys().cloned().map(RecordKey::Receipt));
        keys.extend(self.planned.drains.keys().cloned().map(RecordKey::Drain));
        keys.extend(self.promotions.unreviewed_break_glass.keys().copied().map(RecordKey::Glass));
        keys.extend(self.planned.schedule.keys().cloned().map(RecordKey::Scheduled));
        keys.extend(self.forks.reconciliations.keys().cloned().map(RecordKey::Reconciliation));
        if !self.audit.marks.is_empty() {
            keys.push(RecordKey::AuditMarks);
        }
        keys.extend(self.leases.retired_scopes.keys().cloned().map(RecordKey::Retired));
        keys.extend(self.health.incidents.keys().cloned().map(RecordKey::Incident));
        keys.extend((1..=self.roster.signing.chain.last_number()).map(RecordKey::Roster));
        keys.extend(self.roster.signing.statements.keys().copied().map(RecordKey::Statement));
        keys.extend(self.roster.signing.proofs.keys().cloned().map(RecordKey::Proof));
        let single = [RecordKey::Enrollment, RecordKey::Revocations].into_iter();
        keys.extend(single.filter(|key| self.record(key).is_some()));
        keys.extend(
            self.market.universes.keys().cloned().map(|(id, venue)| RecordKey::Universe(id, venue)),
        );
        keys.extend(self.leases.job_runs.keys().cloned().map(RecordKey::Job));
        keys.extend(self.planned.drills.keys().cloned().map(RecordKey::Drill));
        let lists = [RecordKey::WorkerKeys, RecordKey::LostSignatures, RecordKey::UserCertificates];
        keys.extend(lists.into_iter().filter(|key| self.record(key).is_some()));
        keys
    }

    /// Inserts a stored record. Loading every record of [`Machine::keys`] in order rebuilds the state machine.
    pub fn load(&mut self, record: Record) {
        self.index.mark_loaded();
        match record {
            Record::Clock(clock) => self.clock = clock,
            Record::Cluster(cluster) => {
                self.cluster = Some(cluster);
                self.index_record(&RecordKey::Cluster);
            }
            Record::Region(region) => drop(self.health.regions.insert(region.name.clone(), region)),
            Record::Session(session) => {
                let before = self.leases.sessions.insert(session.key.clone(), session.clone());
                self.index_session(before.as_ref(), &session);
            }
            Record::Scope(scope) => {
                let before = self.leases.scopes.insert(scope.id.clone(), scope.clone());
                self.index_scope(before.as_ref(), &scope);
            }
            Record::Promotion(promotion) => {
                let key = RecordKey::Promotion(promotion.id);
                self.promotions.all.insert(promotion.id, promotion);
                self.index_record(&key);
            }
            Record::Request(request) => {
                self.forget_request(&request.key);
                self.index.add_request(&request);
                self.requests.insert(request.key.clone(), request);
            }
            Record::Review(review) => {
                let key = RecordKey::Review(review.id);
                self.forks.reviews.insert(review.id, review);
                self.index_record(&key);
            }
            Record::AuditHead(head) => self.audit.head = head,
            Record::Audit(entry) => drop(self.audit.entries.insert(entry.seq, entry)),
            Record::Rule(rule) => drop(self.rules.changes.insert(rule.id, rule)),
            Record::Restored(restored) => self.recovery.restored = Some(restored),
            Record::Preference(regions) => self.rules.preferred_leader_regions = regions,
            Record::Receipt(receipt) => {
                let key = RecordKey::Receipt(receipt.call.clone());
                self.notify.receipts.insert(receipt.call.clone(), receipt);
                self.index_record(&key);
            }
            Record::Drain(drain) => drop(self.planned.drains.insert(drain.region.clone(), drain)),
            Record::Glass(glass) => {
                drop(self.promotions.unreviewed_break_glass.insert(glass.promotion, glass))
            }
            Record::Scheduled(it) => drop(self.planned.schedule.insert(it.scope.clone(), it)),
            Record::Reconciliation(it) => {
                drop(self.forks.reconciliations.insert(it.scope.clone(), it));
            }
            Record::AuditMarks(marks) => self.audit.marks = marks,
            Record::Retired(scope) => {
                drop(self.leases.retired_scopes.insert(scope.id.clone(), scope))
            }
            Record::Incident(it) => {
                drop(self.health.incidents.insert(it.opening.subject.clone(), it))
            }
            Record::Roster(entry) => self.roster.signing.chain.load(entry),
            Record::Statement(it) => drop(self.roster.signing.statements.insert(it.request, it)),
            Record::Proof(it) => drop(self.roster.signing.proofs.insert(it.scope.clone(), it)),
            Record::Enrollment(enrollment) => self.roster.signing.enrollment = enrollment,
            Record::Revocations(revoked) => self.roster.signing.revoked = revoked,
            Record::Drill(it) => drop(self.planned.drills.insert(it.plan.scope.clone(), it)),
            Record::WorkerKeys(keys) => self.roster.worker_keys = keys,
            Record::LostSignatures(lost) => self.roster.lost_signatures = lost,
            Record::UserCertificates(certificates) => self.roster.certificates = certificates,
            Record::Job(it) => drop(self.leases.job_runs.insert(it.scope.clone(), it)),
            Record::Universe(it) => {
                drop(self.market.universes.insert((it.scope.clone(), it.venue.clone()), it));
            }
        }
    }
}

fn non_empty<T>(items: &[T]) -> Option<&[T]> {
    Some(items).filter(|it| !it.is_empty())
}
