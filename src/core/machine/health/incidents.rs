//! Records the start and the end of incidents.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{CommandResult, Outcome};
use crate::model::incident::{CloseIncident, IncidentRecord, OpenIncident};
use crate::model::notify::RECEIPT_RETENTION;
use crate::model::record::RecordKey;
use crate::model::subject::Subject;
use crate::types::name::Name;
use std::collections::BTreeMap;

impl Machine {
    /// Returns the latest incident of each affected region, venue or scope. An incident is kept for two hours after its
    /// end.
    pub fn incidents(&self) -> &BTreeMap<Name, IncidentRecord> {
        &self.health.incidents
    }

    pub fn open_incidents(&self) -> impl Iterator<Item = (Subject, &IncidentRecord)> {
        let open = self.health.incidents.iter().filter(|it| it.1.ended.is_none());
        open.map(|(key, it)| (Subject::from_key(key, |it| self.regions().contains_key(it)), it))
    }

    /// Returns the incident of a region, venue or scope, if that incident has not ended.
    pub fn open_incident(&self, subject: &str) -> Option<&IncidentRecord> {
        self.health.incidents.get(subject).filter(|record| record.ended.is_none())
    }

    /// Opens an incident. If the same region, venue or scope already has an open incident, adds the newly affected
    /// scopes to it.
    pub(in crate::machine) fn record_incident(
        &mut self,
        context: &mut ApplyContext,
        open: &OpenIncident,
    ) -> CommandResult {
        context.require_controller()?;
        context.mark_record_changed(RecordKey::Incident(open.subject.clone()));
        if let Some(record) =
            self.health.incidents.get_mut(&open.subject).filter(|it| it.ended.is_none())
        {
            let scopes = &mut record.opening.scopes;
            scopes.extend(open.scopes.iter().cloned());
            scopes.sort();
            scopes.dedup();
            return Ok(Outcome::Done);
        }
        let (began, opened) = (context.at.earlier(open.lasting), context.at);
        let record = IncidentRecord { opening: open.clone(), began, opened, ended: None };
        self.health.incidents.insert(open.subject.clone(), record);
        let detail = format!("{}: {}", open.headline, open.effect);
        self.append_audit(context, "incident", &open.subject, &detail);
        Ok(Outcome::Done)
    }

    pub(in crate::machine) fn close_incident(
        &mut self,
        context: &mut ApplyContext,
        close: &CloseIncident,
    ) -> CommandResult {
        context.require_controller()?;
        if let Some(record) =
            self.health.incidents.get_mut(&close.subject).filter(|it| it.ended.is_none())
        {
            let ended = context.at.earlier(close.ago.min(context.now().since(record.opened.log)));
            record.ended = Some(ended);
            let detail = format!("after {}", ended.log.since(record.began.log));
            context.mark_record_changed(RecordKey::Incident(close.subject.clone()));
            self.append_audit(context, "resolved", &close.subject, &detail);
        }
        Ok(Outcome::Done)
    }

    pub(in crate::machine) fn forget_incidents(&mut self, context: &mut ApplyContext) {
        let now = context.now();
        self.health.incidents.retain(|subject, record| {
            let is_kept = record.ended.is_none_or(|end| now.since(end.log) < RECEIPT_RETENTION);
            if !is_kept {
                context.mark_record_changed(RecordKey::Incident(subject.clone()));
            }
            is_kept
        });
    }
}
