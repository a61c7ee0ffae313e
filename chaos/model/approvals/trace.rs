//! Formats the approval model's bounds and traces for the command line.

use super::explore::Action;
use super::*;
use crate::report::CheckedModel;

impl CheckedModel for ApprovalModel {
    fn bounds(&self) -> String {
        let b = &self.bounds;
        format!(
            "3 regions, mode {}, 3 users of whom 2 must approve, {} switchovers and {} failovers asked \
             for, {} approvals, {} denials, {} spans of {WAIT_STEP} in the log, on the wall or both, {} \
             workers that leave, {} that replace them, {} read-only holders",
            b.mode(),
            b.switchovers,
            b.failovers,
            b.approvals,
            b.denials,
            b.time_jumps,
            b.worker_departures,
            b.replacements,
            b.read_only_holders,
        )
    }

    fn counters(&self) -> (&CoverageCounts, &Applier) {
        (&self.coverage, &self.applier)
    }

    fn required_situations(&self) -> Vec<Fact> {
        let b = &self.bounds;
        let mut facts = vec![Fact::ApprovalRefused];
        if b.switchovers > 0 {
            facts.extend([Fact::SwitchoverGranted, Fact::SwitchoverDone]);
        }
        facts.extend((b.switchovers > 1).then_some(Fact::WaitingRequestSuperseded));
        facts.extend((b.time_jumps > 1).then_some(Fact::ApprovalExpired));
        if b.failovers > 0 {
            facts.extend([
                Fact::SessionEndReleases,
                Fact::MoveAfterRelease,
                Fact::PromotionInPlace,
            ]);
        }
        if b.read_only_holders > 1 {
            facts.extend([Fact::ReadOnlyHolderReplaced, Fact::LimitedFailoverApproved]);
        }
        facts
    }

    fn describe(&self, _: &State, action: &Action, after: &State) -> String {
        let user = |identity: &usize| IDENTITIES[*identity].0;
        let region = |at: &usize| setup::regions()[*at].0.clone();
        let description = match action {
            Action::RunWorkersAndController => {
                "workers obey and report, the controller proposes".to_owned()
            }
            Action::RequestSwitchover { identity, to } => {
                format!("{} asks for a switchover to {}", user(identity), region(to))
            }
            Action::RequestFailover { identity, to } => {
                format!("{} asks for a failover to {}", user(identity), region(to))
            }
            Action::Approve { identity, id } => format!("{} approves P-{id}", user(identity)),
            Action::Deny { identity, id } => format!("{} denies P-{id}", user(identity)),
            Action::Cancel { identity, id } => format!("{} withdraws P-{id}", user(identity)),
            Action::Wait { log, wall } => match (log, wall) {
                (true, true) => format!("{WAIT_STEP} pass"),
                (true, false) => format!("{WAIT_STEP} pass in the log, the wall clock stands"),
                _ => format!("the wall clock jumps {WAIT_STEP}"),
            },
            Action::Leave(at) => format!("the worker of {} leaves", region(at)),
            Action::Replace(at) => format!("a worker with an empty disk starts in {}", region(at)),
            Action::BecomeReadOnly(at) => format!("the writes of {} begin to fail", region(at)),
        };
        let scope = self.scope(&after.cluster);
        let describe = |p: &Promotion| {
            let state = match &p.state {
                Stage::Waiting => "waits",
                Stage::Running => "runs",
                Stage::Ended(outcome) => outcome.as_str(),
            };
            format!("{} to {} {state}", p.id, p.to)
        };
        let open: Vec<_> = after.cluster.machine().promotions().values().map(describe).collect();
        let Scope { phase, highest, assigned, assignment_version: version, .. } = scope;
        let open = open.join(", ");
        format!("{description} [{phase} {highest} in {assigned}, version {version}; {open}]")
    }
}
