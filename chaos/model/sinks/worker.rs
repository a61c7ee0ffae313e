//! The modelled workers and sinks: how they follow directives and enforce fencing.

use super::*;
use cryptorun_core::controller::directive::{self, HandOver, Want};

impl SinkModel {
    /// Returns the desired state in the worker's current directive, or `None` if the worker is silent or has no
    /// session.
    pub(super) fn desired_state(&self, state: &State, at: usize) -> Option<Want> {
        let site = &state.sites[at];
        let leases = site.leases.as_ref().filter(|_| !site.silent)?;
        directive::directives_for_session(state.cluster.machine(), leases.session())
            .into_iter()
            .find(|directive| directive.scope == self.scope)
            .map(|directive| directive.want)
    }

    /// Carries out as much of the worker's directive as is possible in one step.
    pub(super) fn apply_directive(&self, state: &mut State, at: usize) {
        let Some(want) = self.desired_state(state, at) else { return };
        let busy = state.sites[at].write_in_flight.is_some_and(|write| write.checked);
        match want {
            Want::Idle => state.sites[at].upstream = None,
            Want::Primary { token, start } => self.become_primary(state, at, token, start),
            Want::Replica { upstream, token } => {
                let upstream = upstream
                    .and_then(|name| setup::regions().iter().position(|region| *region == name));
                self.become_replica(state, at, upstream, token);
            }
            // If a write has already passed the token check, the worker waits for it before writing a barrier record or
            // sealing the sink.
            Want::Drain { .. } | Want::Seal { .. } | Want::HandOver(_) | Want::FetchTail { .. }
                if busy && !self.has_mutant(Mutant::SealDuringWrite) => {}
            Want::Drain { promotion, token, .. } => {
                let site = &mut state.sites[at];
                let writes =
                    self.believed_token(site) == Some(token) && site.primary_token == Some(token);
                if writes && site.drained.is_none() && site.abandoned_drain != Some(promotion) {
                    append(site, token, RecordKind::Barrier);
                    site.drained = Some((promotion, site.sink.end()));
                }
            }
            Want::HandOver(HandOver { promotion, token, end, seal }) => {
                let site = &mut state.sites[at];
                if let Some(seal) = seal {
                    self.seal(site, seal);
                }
                let keeps = site.drained.is_some() && site.sink.end() == end;
                if self.believed_token(site) == Some(token) && keeps && site.handover.is_none() {
                    self.relinquish_lease(site);
                    site.handover = Some((promotion, token, end));
                    site.primary_token = None;
                }
            }
            Want::Seal { token } => self.seal(&mut state.sites[at], token),
            Want::FetchTail { to, from, .. } => {
                let source = from
                    .iter()
                    .find_map(|name| setup::regions().iter().position(|region| region == name));
                let Some(source) = source else { return };
                let tail = state.sites[source].sink.chain.clone();
                let sink = &mut state.sites[at].sink;
                if tail.starts_with(&sink.chain) && tail.len() as u64 >= to.seq {
                    sink.chain = tail[..to.seq as usize].to_vec();
                }
            }
        }
    }

    pub(super) fn relinquish_lease(&self, site: &mut Site) -> Option<Token> {
        site.leases.as_mut()?.update(|it| it.relinquish(&self.scope))
    }

    fn become_primary(&self, state: &mut State, at: usize, token: Token, start: Position) {
        let busy = state.sites[at].write_in_flight.is_some_and(|write| write.checked);
        let site = &mut state.sites[at];
        if self.believed_token(site) != Some(token) || busy {
            return;
        }
        site.upstream = None;
        if site.primary_token == Some(token) {
            if site.drained.take().is_some() {
                append(site, token, RecordKind::Reopen);
            }
            return;
        }
        let sink = &mut site.sink;
        if token < sink.highest_token {
            return;
        }
        let opened = sink.chain.iter().any(|record| record.token == token);
        if !opened {
            sink.chain.truncate(start.seq as usize); // Records beyond the new epoch's start were never visible to readers.
            if sink.end() != start {
                return;
            }
        }
        sink.last_seal = None;
        sink.raise_token(token);
        site.primary_token = Some(token);
        match (opened, sink.ends_with_barrier(token)) {
            (true, true) => append(site, token, RecordKind::Reopen),
            (true, false) => {}
            (false, _) => append(site, token, RecordKind::Opening),
        }
    }

    fn become_replica(&self, state: &mut State, at: usize, upstream: Option<usize>, token: Token) {
        if state.sites[at].write_in_flight.is_some_and(|write| write.checked) {
            return;
        }
        let history = self.scope(&state.cluster).history.clone();
        let site = &mut state.sites[at];
        site.primary_token = None;
        site.drained = None;
        let held = self.relinquish_lease(site);
        site.upstream = upstream.filter(|up| *up != at).map(|up| (up, token));
        let sink = &mut site.sink;
        sink.raise_token(token);
        sink.last_seal = sink.last_seal.filter(|(sealed, _)| *sealed > token);
        if !self.has_mutant(Mutant::ForkNotCut) {
            while let Some(last) = sink.chain.last()
                && sink.chain.len() as u64 > last_valid_seq(&history, last.token)
            {
                sink.chain.pop();
            }
        }
        if let Some(token) = held {
            self.release(state, at, token, None);
        }
    }

    /// Seals the sink: durably rejects tokens below `token`, and only then reports the end of the chain.
    fn seal(&self, site: &mut Site, token: Token) {
        if token < site.sink.highest_token
            || site.sink.last_seal.is_some_and(|(sealed, _)| sealed == token)
        {
            return;
        }
        // A worker stops writing when it is told to seal at a higher token.
        if site.primary_token.is_some_and(|epoch| epoch < token) && site.drained.is_none() {
            site.primary_token = None;
        }
        let sink = &mut site.sink;
        match self.mutant {
            Some(Mutant::TailBeforeSeal) => {}
            Some(Mutant::SealNotKept) => {
                sink.highest_token_ever = sink.highest_token_ever.max(token)
            }
            _ => sink.raise_token(token),
        }
        sink.last_seal = Some((token, sink.chain.len()));
    }

    /// Starts writing a new record. The token is read here and stays attached to the write.
    pub(super) fn start_write(&self, state: &mut State, at: usize) {
        let site = &state.sites[at];
        let Some(token) = site.primary_token else { return };
        let kind = RecordKind::Data(state.next_record_id);
        state.next_record_id += 1;
        let record = Record { token, kind, writer_token: token };
        state.sites[at].write_in_flight =
            Some(Write { presented_token: token, record, checked: false, replicated: false });
    }

    /// Starts replicating the next record from the site's upstream.
    pub(super) fn start_replicating_record(&self, state: &mut State, at: usize) {
        let Some(record) = self.next_record_to_replicate(state, at) else { return };
        let Some((_, presented_token)) = state.sites[at].upstream else { return };
        state.sites[at].write_in_flight =
            Some(Write { presented_token, record, checked: false, replicated: true });
    }

    pub(super) fn next_record_to_replicate(&self, state: &State, at: usize) -> Option<Record> {
        let site = &state.sites[at];
        let (upstream, _) = site.upstream?;
        let theirs = &state.sites[upstream].sink.chain;
        let own = &site.sink.chain;
        theirs.starts_with(own).then(|| theirs.get(own.len()).copied())?
    }

    /// Runs the sink's token check on the write in flight. A rejected write is counted and dropped.
    pub(super) fn check_write_token(&self, state: &mut State, at: usize) {
        let believed_token = self.believed_token(&state.sites[at]);
        let site = &mut state.sites[at];
        let Some(write) = &mut site.write_in_flight else { return };
        if self.has_mutant(Mutant::TokenReadAtWrite)
            && let Some(token) = believed_token.filter(|_| !write.replicated)
        {
            (write.presented_token, write.record.token) = (token, token);
        }
        let sink = &site.sink;
        let barred = sink.ends_with_barrier(write.presented_token)
            && !self.has_mutant(Mutant::BarrierIsAFlag);
        // A primary may write only after the record that opens its epoch, and not after the barrier record that marks
        // where it stopped.
        let opened =
            write.replicated || sink.chain.iter().any(|r| r.token == write.presented_token);
        if write.presented_token < sink.highest_token || !opened || (barred && !write.replicated) {
            self.coverage.record_reached(Fact::WriteRejected);
            site.write_in_flight = None;
            return;
        }
        write.checked = true;
    }

    /// Appends the write in flight. A primary's own write is kept only if the worker still believes that it holds the
    /// lease.
    pub(super) fn append_write(&self, state: &mut State, at: usize) {
        let believed_token = self.believed_token(&state.sites[at]);
        let site = &mut state.sites[at];
        let Some(write) = site.write_in_flight.take() else { return };
        if !write.replicated && believed_token != Some(write.presented_token) {
            return; // The lease is gone, so the record is discarded.
        }
        let sink = &mut site.sink;
        sink.fence_violated |= write.presented_token < sink.highest_token_ever;
        sink.raise_token(write.presented_token.max(sink.highest_token));
        sink.chain.push(write.record);
    }

    /// Stops a holder cleanly: it writes a barrier, releases its lease and ends its session.
    pub(super) fn stop(&self, state: &mut State, at: usize, keep_for: Option<Millis>) {
        let site = &mut state.sites[at];
        let Some(token) = self.relinquish_lease(site) else { return };
        append(site, token, RecordKind::Barrier);
        let session = self.session(at, site.boot_id);
        self.release(state, at, token, keep_for);
        self.apply(state, 0, &Self::worker(at), &Command::EndSession(EndSession { session }));
        Self::close_session(&mut state.sites[at]);
    }

    /// Crashes the worker's process. The sink's data on disk survives.
    pub(super) fn crash(&self, site: &mut Site) {
        Self::close_session(site);
        site.write_in_flight = None; // The next process replicates any lost record again.
        if self.has_mutant(Mutant::HighestTokenInMemory) {
            site.sink.highest_token = Token::NONE;
            site.sink.last_seal = None;
        }
    }
}

pub(super) fn append(site: &mut Site, token: Token, kind: RecordKind) {
    site.sink.fence_violated |= token < site.sink.highest_token_ever;
    site.sink.chain.push(Record { token, kind, writer_token: token });
}
