//! Formats the lease model's bounds and traces for the command line.

use super::{Action, Host, LeaseModel, PROCESSES, Proposal, Request, State};
use crate::clock::boot_ns;
use crate::cluster::Applier;
use crate::facts::{CoverageCounts, Fact};
use crate::report::CheckedModel;
use cryptorun_core::model::command::{Command, Renewed};

impl CheckedModel for LeaseModel {
    fn bounds(&self) -> String {
        let bounds = &self.bounds;
        let rates: Vec<String> =
            bounds.leader_rates.iter().map(|rate| format!("{rate:?}").to_lowercase()).collect();
        format!(
            "{} ticks (a lease is 4), renewals {:?} of holder, its second start{} and another worker, \
             {} changes of leader ({} clocks), {} uncommitted entries, {} repeats, {} releases, \
             {} restores; holders' clocks slow, rho 1/4",
            bounds.ticks,
            bounds.renewals,
            match bounds.duplicate_process {
                Some(Host::Same) => "",
                Some(Host::Other) => " on another host",
                None => " (none)",
            },
            bounds.leader_changes,
            rates.join(" or "),
            bounds.max_uncommitted,
            bounds.repeated_requests,
            bounds.releases,
            bounds.restores,
        )
    }

    fn counters(&self) -> (&CoverageCounts, &Applier) {
        (&self.coverage, &self.applier)
    }

    fn required_situations(&self) -> Vec<Fact> {
        let bounds = &self.bounds;
        let mut facts = vec![Fact::GrantAfterExpiry, Fact::RenewalOfChanges];
        facts.extend((bounds.releases > 0).then_some(Fact::GrantAfterRelease));
        let is_elsewhere = bounds.duplicate_process == Some(Host::Other);
        facts.extend(is_elsewhere.then_some(Fact::DuplicateRefused));
        facts.extend((bounds.leader_changes > 0).then_some(Fact::StampedEntryLost));
        facts.extend((bounds.restores > 0).then_some(Fact::Restore));
        facts
    }

    fn describe(&self, before: &State, action: &Action, after: &State) -> String {
        let what = self.describe_action(before, action);
        let grant = after.grants.last().filter(|_| after.grants.len() > before.grants.len());
        let grant = grant.map(|(token, _)| format!("; {token} is granted"));
        let holds: Vec<String> = (0..PROCESSES.len())
            .filter_map(|at| {
                let process = &after.processes[at];
                let held = process.leases.as_ref()?.held(&self.scope)?;
                let now = boot_ns(process.clock_rate, after.tick);
                let left = held.deadline.saturating_sub(now) / 1_000_000;
                let (name, token) = (process_name(at), held.token);
                Some(format!("{name} holds {token} for {left} ms of its clock"))
            })
            .collect();
        let holds = if holds.is_empty() { "no holder".to_owned() } else { holds.join(", ") };
        format!("tick {}: {what}{} [{holds}]", after.tick, grant.unwrap_or_default())
    }
}

impl LeaseModel {
    fn describe_action(&self, before: &State, action: &Action) -> String {
        match action {
            Action::AdvanceTime => "a tick passes".to_owned(),
            Action::Open(at) => format!("{} opens a session", process_name(*at)),
            Action::Renew(at) => format!("{} starts a renewal", process_name(*at)),
            Action::Retry(at) => format!("{} tries its renewal again", process_name(*at)),
            Action::Release(at) => format!("a release of {}'s lease is sent", process_name(*at)),
            Action::End(at) => {
                format!("{} drops everything and ends its session", process_name(*at))
            }
            Action::Receive { request, .. } => {
                format!("the leader stamps {}", describe_request(request))
            }
            Action::ProposeTick => "the leader stamps a tick".to_owned(),
            Action::Propose(command) => {
                format!("the controller proposes {}", describe_command(command))
            }
            Action::Commit => match before.uncommitted_entries.first() {
                Some(entry) => format!("committed: {}", describe_proposal(&entry.proposal)),
                None => "nothing to commit".to_owned(),
            },
            Action::DeliverResponse { reply, to } => {
                let response = describe_response(&reply.renewed);
                format!("{} receives the response to {response}", process_name(*to))
            }
            Action::LoseLeader { keep } => {
                let pending = before.uncommitted_entries.len();
                format!("the leader is gone, {keep} of {pending} uncommitted entries survive")
            }
            Action::ElectLeader { rate, again } => format!(
                "{} leads, its clock {}",
                if *again { "the first leader" } else { "another node" },
                format!("{rate:?}").to_lowercase()
            ),
            Action::Restore => "the cluster is restored from before the first grant".to_owned(),
        }
    }
}

fn process_name(process: usize) -> String {
    let (worker, boot) = PROCESSES[process];
    format!("{worker}/{boot}")
}

fn describe_request(request: &Request) -> String {
    match request {
        Request::Open(from) => format!("{}'s opening", process_name(*from)),
        Request::Renew { from, seq, sealed: None } => {
            format!("{}'s renewal {seq}", process_name(*from))
        }
        Request::Renew { from, seq, sealed: Some(token) } => {
            format!("{}'s renewal {seq}, sealed at {token}", process_name(*from))
        }
        Request::Release { from, token } => {
            format!("the release of {token} by {}", process_name(*from))
        }
        Request::End(from) => format!("the end of {}'s session", process_name(*from)),
    }
}

fn describe_proposal(proposal: &Proposal) -> String {
    match proposal {
        Proposal::Request(request) => describe_request(request),
        Proposal::Controller(command) => describe_command(command),
        Proposal::Tick => "a tick".to_owned(),
    }
}

fn describe_response(renewed: &Renewed) -> String {
    let listed: Vec<String> =
        renewed.extended.iter().map(|lease| lease.token.to_string()).collect();
    let leases = if listed.is_empty() {
        "no lease".to_owned()
    } else {
        format!("lease {}", listed.join(" "))
    };
    let Renewed { session, seq, .. } = renewed;
    format!("{}/{}'s renewal {seq}, {leases}", session.worker, session.boot)
}

/// Returns a short description of a controller command.
pub fn describe_command(command: &Command) -> String {
    match command {
        Command::Reserve(reserve) => {
            format!("reserve for {}/{}", reserve.candidate.worker, reserve.candidate.boot)
        }
        Command::Grant(grant) => format!("grant {}", grant.token),
        Command::Rollback(rollback) => format!("roll back: {}", rollback.why),
        Command::StepStarted(step) => format!("{} starts", step.step),
        Command::StepDone(step) => format!("{} is done", step.step),
        Command::StepFailed(step) => format!("{} failed: {}", step.step, step.why),
        Command::RequestPromotion(ask) => format!("ask for a {} to {}", ask.kind, ask.to),
        other => format!("{other:?}"),
    }
}
