//! Formats the sink model's bounds and traces for the command line.

use super::explore::Action;
use super::*;
use crate::lease::describe_command;
use crate::report::CheckedModel;
use cryptorun_core::controller::directive::Want;

impl CheckedModel for SinkModel {
    fn bounds(&self) -> String {
        let b = &self.bounds;
        let names = |indexes: &[usize]| {
            let names = indexes.iter().map(|at| setup::regions()[*at].to_string());
            names.collect::<Vec<_>>().join(" or ")
        };
        format!(
            "3 regions, mode {}, {} records beside opening ones, {} turns (a lease expires in 2), \
             {} silences ({}), {} returns, {} crashes, {} clean stops, {} lost records, {} hung \
             disks ({}), {} failovers and {} switchovers asked for, {} resumptions, {} delayed \
             responses; workers' clocks stand still",
            b.mode,
            b.writes,
            b.turns,
            b.silences,
            names(&b.may_be_silent),
            b.reconnects,
            b.crashes,
            b.stops,
            b.lost_records,
            b.hangs,
            names(&b.may_hang),
            b.failovers,
            b.switchovers,
            b.resumes,
            b.delayed_responses,
        )
    }

    fn counters(&self) -> (&CoverageCounts, &Applier) {
        (&self.coverage, &self.applier)
    }

    fn required_situations(&self) -> Vec<Fact> {
        let b = &self.bounds;
        let mut facts = Vec::new();
        if b.switchovers > 0 {
            facts.extend([Fact::SwitchoverGranted, Fact::RenewalWithheld]);
            facts.extend((b.resumes > 0).then_some(Fact::DrainedHolderResumed));
        }
        if b.mode == Mode::Auto && b.silences > 0 {
            facts.extend([Fact::FailoverGranted, Fact::GrantWithUnsealedSink]);
            facts.extend((b.writes > 0).then_some(Fact::WriteRejected));
        }
        if b.stops > 0 {
            facts.extend([Fact::ReleaseRecordsEnd, Fact::Regrant]);
        }
        if b.failovers > 0 {
            facts.extend([Fact::MoveAfterRelease, Fact::PromotionInPlace]);
        }
        // With a silent holder and an excluded copy, too few sinks can seal.
        if b.hangs > 0 && b.silences == 0 {
            facts.push(Fact::ExcludedCopySkipped);
            facts.extend((b.mode == Mode::Auto).then_some(Fact::ReadOnlyHolderReplaced));
        }
        facts.extend((b.crashes > 0 && b.turns > 1).then_some(Fact::Regrant));
        facts
    }

    fn describe(&self, before: &State, action: &Action, after: &State) -> String {
        let description = self.describe_action(before, action);
        let chains: Vec<String> = setup::regions()
            .iter()
            .zip(&after.sites)
            .map(|(region, site)| {
                let records: Vec<String> = site.sink.chain.iter().map(describe_record).collect();
                let may = self.believed_token(site).map(|token| format!(" as {token}"));
                format!("{region}{}: {}", may.unwrap_or_default(), records.join(" "))
            })
            .collect();
        let scope = self.scope(&after.cluster);
        format!("{description} [{} {}; {}]", scope.phase, scope.highest, chains.join(" | "))
    }
}

fn describe_record(record: &Record) -> String {
    let epoch = record.token.epoch;
    match record.kind {
        RecordKind::Opening => format!("{epoch}("),
        RecordKind::Data(id) => format!("{epoch}.{id}"),
        RecordKind::Barrier => format!("{epoch})"),
        RecordKind::Reopen => format!("{epoch}+("),
    }
}

impl SinkModel {
    fn describe_action(&self, before: &State, action: &Action) -> String {
        let name = |at: &usize| setup::regions()[*at].to_string();
        match action {
            Action::AdvanceOneTurn => {
                "half the lease expiry time passes, workers renew, nodes report".to_owned()
            }
            Action::Renew(at) => format!("{} renews", name(at)),
            Action::RenewLate(at) => format!("{} renews, the response is delayed", name(at)),
            Action::DeliverResponse(at) => format!("{} receives the delayed response", name(at)),
            Action::Open(at) => format!("{} opens a new session", name(at)),
            Action::ApplyDirective(at) => match self.desired_state(before, *at) {
                Some(want) => format!("{} obeys {}", name(at), describe_want(&want)),
                None => format!("{} has nothing to obey", name(at)),
            },
            Action::StartWrite(at) => format!("{} admits a record", name(at)),
            Action::ReplicateRecord(at) => {
                format!("{} gets the next record of its stream", name(at))
            }
            Action::CheckToken(at) => format!("the sink of {} checks", name(at)),
            Action::AppendWrite(at) => format!("the write in {} lands", name(at)),
            Action::Silence(at) => format!("{} falls silent", name(at)),
            Action::Reconnect(at) => format!("{} reconnects", name(at)),
            Action::Crash(at) => format!("the worker of {} dies", name(at)),
            Action::Stop { at, returns: true } => format!("{} stops for a restart", name(at)),
            Action::Stop { at, returns: false } => format!("{} stops for good", name(at)),
            Action::LoseRecord => "the worker of a dies and loses its last record".to_owned(),
            Action::Hang(at) => format!("the disk of {} hangs", name(at)),
            Action::Recover(at) => format!("the disk of {} works again", name(at)),
            Action::Failover(to) => format!("ana asks for a failover to {}", name(to)),
            Action::Propose(command) => format!("controller: {}", describe_command(command)),
            Action::Switchover => "ana asks for a switchover to b".to_owned(),
            Action::Resume(at) => format!("{} times out and resumes writing", name(at)),
            Action::HandOver(at) => format!("the hand-over of {} reaches the log", name(at)),
            Action::HandOverForHolder(at) => format!("the controller hands over for {}", name(at)),
        }
    }
}

fn describe_want(want: &Want) -> String {
    match want {
        Want::Idle => "idle".to_owned(),
        Want::Primary { token, .. } => format!("primary {token}"),
        Want::Replica { upstream, token } => match upstream {
            Some(upstream) => format!("follow {upstream} under {token}"),
            None => format!("follow no upstream under {token}"),
        },
        Want::Drain { .. } => "drain".to_owned(),
        Want::HandOver(_) => "hand over".to_owned(),
        Want::Seal { token } => format!("seal {token}"),
        Want::FetchTail { to, .. } => format!("fetch up to {to}"),
    }
}
