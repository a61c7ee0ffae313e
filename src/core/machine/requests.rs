//! Stores the responses to idempotent requests.

use crate::machine::{ApplyContext, MAX_REQUESTS_PER_IDENTITY, Machine};
use crate::model::command::{CommandResult, Entry};
use crate::model::record::{RecordKey, Request, RequestKey};
use crate::model::refusal::Refusal;

impl Machine {
    /// Returns the stored result of an idempotent request.
    pub fn request(&self, key: &RequestKey) -> Option<&Request> {
        self.requests.get(key)
    }

    /// Returns the stored response to a repeated request. Refuses a different command under the same idempotency key.
    pub(super) fn stored_response(&self, entry: &Entry) -> Option<CommandResult> {
        let key = entry.request.as_ref()?;
        let earlier = self.requests.get(key)?;
        Some(match [Request::ANY_COMMAND, entry.command.hash()].contains(&earlier.command) {
            true => earlier.answer.clone(),
            false => Err(Refusal::KeyReused { key: key.key.clone() }),
        })
    }

    pub(super) fn store_response(
        &mut self,
        context: &mut ApplyContext,
        entry: &Entry,
        answer: &CommandResult,
    ) {
        let Some(key) = &entry.request else { return };
        if let Some(oldest) = self.index.request_to_evict(&key.identity, MAX_REQUESTS_PER_IDENTITY)
        {
            self.forget_request(&oldest);
            context.mark_record_changed(RecordKey::Request(oldest));
        }
        context.mark_record_changed(RecordKey::Request(key.clone()));
        let request = Request {
            key: key.clone(),
            command: entry.command.hash(),
            index: context.index,
            at: context.at,
            answer: answer.clone(),
        };
        self.index.add_request(&request);
        self.requests.insert(key.clone(), request);
    }
}
