//! The `doctor` checks of approvers, signing keys and the workers' pinned rosters.

use super::{Finding, FindingBuilder};
use crate::commands::roster::ENABLE_HINT;
use crate::commands::signing::caller;
use crate::{Context, Failure};
use cryptorun_client::worker_roster::WorkerRoster;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::roster::chain::RosterChain;
use cryptorun_core::model::roster::{QUORUM_MIN, Roster};
use cryptorun_core::model::users::{OperatorId, Role};
use cryptorun_core::wire::{SessionStatus, Status};
use cryptorun_view::render::text::{format_time, list};
use cryptorun_view::signing::{VerifiedRoster, fetch_roster};

const CHECK: &str = "approvals";
const ADD_USER_HINT: &str =
    "add a user to the configuration and apply it; then run: cryptorun user invite NAME";

pub(super) async fn check(
    sessions: &[SessionStatus],
    context: &Context,
    findings: &mut Vec<Finding>,
) -> Result<(), Failure> {
    let config: ClusterConfig = context.client.get("/v1/config").await?;
    let status = fetch_roster(&context.client).await?;
    let probe = FindingBuilder::new(CHECK, "roster");
    let chain = match VerifiedRoster::new(&status) {
        Ok(verified) => verified.chain,
        Err(failure) => {
            findings.push(probe.fail(failure, "sign nothing, and run: cryptorun audit verify"));
            return Ok(());
        }
    };
    findings.extend(check_users(&config, chain.current()));
    findings.extend(status.recoveries.iter().map(|it| {
        probe.warn(
            format!("{} {}: {}", it.rule, it.outlook(format_time(it.due)), it.what),
            format!("ask its user; if it is not theirs: cryptorun replication deny {}", it.rule),
        )
    }));
    let cluster: Status = context.client.get("/v1/status").await?;
    let users = FindingBuilder::new(CHECK, "users");
    findings.extend(
        cluster
            .expiring_approvers
            .iter()
            .map(|it| users.warn(it, "see the runbook renew-certificates.md")),
    );
    if let Some(roster) = chain.current() {
        findings.extend(check_completeness(roster));
        findings.extend(check_own_key(roster, context).await?);
    }
    for session in sessions.iter().filter(|it| !it.barred) {
        let subject = format!("{} in {}", session.session.worker, session.region);
        // The check of the worker itself reports a failure.
        let Ok(pinned) = context.client.at(&session.addresses.api).get("/v1/roster").await else {
            continue;
        };
        findings.extend(check_worker(&FindingBuilder::new("roster", subject), &pinned, &chain));
    }
    Ok(())
}

fn check_users(config: &ClusterConfig, roster: Option<&Roster>) -> Vec<Finding> {
    let probe = FindingBuilder::new(CHECK, "users");
    let humans = || config.people.iter().filter(|(id, _)| !id.is_service());
    let with_role = |role| match roster {
        Some(roster) => roster.active_with_role(role),
        None => humans().filter(|(_, it)| it.has_global_role(role)).map(|(id, _)| id).collect(),
    };
    let (approvers, admins) = (with_role(Role::Approver), with_role(Role::Admin));
    let needed =
        roster.map_or(config.approvals_for_rule_change(), Roster::approvers_needed) as usize;
    let configured = humans().filter(|(_, it)| it.has_role(Role::Approver, None, None));
    let configured: Vec<&OperatorId> = configured.map(|(id, _)| id).collect();
    let mut findings = Vec::new();
    match roster {
        None if configured.len() > 1 => findings.push(probe.warn(
            "signed approvals are off, so the holder of the CA's key or a dishonest node can approve in any user's name, and one admin can add a worker or destroy history",
            ENABLE_HINT,
        )),
        None => {}
        Some(roster) => {
            let lacks_key = |id: &&OperatorId| roster.users.get(*id).is_none_or(|it| it.keys.is_empty());
            findings.extend(configured.into_iter().filter(lacks_key).map(|id| {
                probe.warn(
                    format!("{id} has no signing key and cannot approve"),
                    format!("{id} runs `cryptorun user add-key`, or an admin runs: cryptorun user invite {id}"),
                )
            }));
        }
    }
    // One user with one region is `cryptorun start`, where no failover waits for an approver.
    if config.regions.len() == 1 && humans().count() == 1 && approvers.len() >= needed {
        findings.push(probe.ok(format!("{} runs this single region alone", list(&approvers))));
        return findings;
    }
    let count =
        format!("a request needs {needed} and can get {} ({})", approvers.len(), list(&approvers));
    findings.push(match approvers.len().cmp(&needed) {
        std::cmp::Ordering::Less => probe.fail(
            format!("too few approvers: {count}"),
            "enroll, reinstate or recover a user; see: cryptorun user list",
        ),
        std::cmp::Ordering::Equal => probe
            .warn(format!("one approver's departure would leave too few: {count}"), ADD_USER_HINT),
        std::cmp::Ordering::Greater => probe.ok(format!("enough approvers: {count}")),
    });
    if let [admin] = admins[..] {
        findings.push(probe.warn(
            format!("the departure of {admin} would leave no admin"),
            "give another approver the role admin: cryptorun config apply FILE",
        ));
    }
    findings
}

fn check_completeness(roster: &Roster) -> Option<Finding> {
    (!roster.is_complete() && roster.quorum >= QUORUM_MIN).then(|| {
        FindingBuilder::new(CHECK, "roster").warn(
            "it names no workers, so one admin can make another machine the writer, destroy history, and change rules \
             where `people` is 1; a restore can bring a removed user back",
            "finish the upgrade; then an admin runs `cryptorun roster enable`, and a second user approves",
        )
    })
}

async fn check_own_key(roster: &Roster, context: &Context) -> Result<Option<Finding>, Failure> {
    let me = roster.users.get(&caller(context).await?).filter(|it| !it.keys.is_empty());
    let (Some(me), probe) = (me, FindingBuilder::new(CHECK, "your key")) else { return Ok(None) };
    let tested = async {
        let key = context.key_file()?.load_one_of(&me.keys)?;
        key.test().await.map(|()| key.public)
    };
    Ok(Some(match tested.await {
        Ok(key) => probe
            .ok(format!("{} is in the roster, and has made a test signature", key.fingerprint())),
        Err(failure) => probe.fail(&failure, failure.hint().unwrap_or("see: cryptorun whoami")),
    }))
}

fn check_worker(
    probe: &FindingBuilder,
    pinned: &WorkerRoster,
    chain: &RosterChain,
) -> Vec<Finding> {
    const RUNBOOK: &str = "see the runbook for users, and: cryptorun roster show --history";
    let (entry, last) = (pinned.entry, chain.last_number());
    let is_known = entry == 0 || chain.entry(entry).map(|it| it.hash) == pinned.last_hash;
    let state = match &pinned.roster_refused {
        Some(why) => Some(probe.fail(format!("refuses the cluster's roster: {why}"), RUNBOOK)),
        None if !is_known => {
            Some(probe.fail(format!("has pinned an entry {entry} that the cluster lacks"), RUNBOOK))
        }
        None if entry < last => Some(probe.warn(
            format!("has pinned entry {entry} of {last}"),
            "repeat the check; if it stays behind, check the worker's version and log",
        )),
        None => {
            (last > 0).then(|| probe.ok(format!("has pinned entry {entry}, as the cluster has it")))
        }
    };
    let moves = pinned.refused_moves.iter();
    let moves =
        moves.map(|(scope, why)| probe.fail(format!("refuses a move of {scope}: {why}"), RUNBOOK));
    state.into_iter().chain(moves).collect()
}

#[cfg(test)]
mod tests {
    use super::super::FindingLevel;
    use super::*;
    use cryptorun_core::model::config::RegionConfig;
    use cryptorun_core::model::roster::RosterUser;
    use cryptorun_core::model::users::{Grant, Person};
    use cryptorun_core::types::ssh::PrivateKey;

    fn admins(names: &[&str]) -> ClusterConfig {
        let roles = Person { grants: vec![Grant { role: Role::Admin, tier: None, region: None }] };
        let people = names.iter().map(|name| ((*name).into(), roles.clone())).collect();
        ClusterConfig { people, ..cryptorun_view::fixtures::config() }
    }

    /// Returns the problems that are found if the first `enrolled` users have keys.
    fn problems(config: &ClusterConfig, enrolled: Option<usize>) -> String {
        let roster = enrolled.map(|count| {
            let users = config.people.iter().take(count).zip(0..).map(|((id, roles), seed)| {
                let keys = [PrivateKey::from_seed([seed; 32]).public_key()].into();
                (id.clone(), RosterUser { roles: roles.clone(), keys })
            });
            Roster { quorum: 2, users: users.collect(), ..Roster::default() }
        });
        let found = check_users(config, roster.as_ref()).into_iter().filter(|it| it.fix.is_some());
        found.map(|it| format!("{:?} {}\n", it.level, it.message)).collect()
    }

    #[test]
    fn users_are_checked_with_and_without_a_roster() {
        let three = admins(&["ana", "ben", "eve"]);
        assert_eq!(problems(&three, Some(3)), "");
        for (enrolled, expected) in [
            (None, "Warning signed approvals are off"),
            (Some(2), "Warning eve has no signing key"),
            (Some(2), "Warning one approver's departure"),
            (Some(1), "Failure too few approvers"),
            (Some(1), "Warning the departure of ana would leave no admin"),
        ] {
            assert!(problems(&three, enrolled).contains(expected), "{expected}");
        }
        assert!(problems(&admins(&["ana", "ben"]), None).contains("one approver's departure"));
        assert!(!problems(&admins(&["ana"]), None).contains("signed approvals are off"));
    }

    #[test]
    fn one_user_is_enough_only_for_one_region() {
        let mut config = admins(&["ana"]);
        let keys = [PrivateKey::from_seed([1; 32]).public_key()].into();
        let ana = RosterUser { roles: config.people.values().next().unwrap().clone(), keys };
        let roster = Roster { quorum: 1, users: [("ana".into(), ana)].into(), ..Roster::default() };
        for (node, region, warnings) in [(1, "home", 0), (2, "us-west-2", 2)] {
            let (aliases, raft, api) = Default::default();
            config.regions.insert(region.into(), RegionConfig { aliases, node, raft, api });
            let found = check_users(&config, Some(&roster));
            assert_eq!(found.iter().filter(|it| it.fix.is_some()).count(), warnings, "{found:?}");
        }
    }

    #[test]
    fn a_worker_with_an_unknown_entry_fails() {
        let (probe, chain) = (FindingBuilder::new("roster", "w1"), RosterChain::default());
        assert_eq!(check_worker(&probe, &WorkerRoster::default(), &chain), []);
        let last_hash = Some(cryptorun_core::types::position::Hash::ZERO);
        let ahead = WorkerRoster { entry: 1, last_hash, ..WorkerRoster::default() };
        assert_eq!(check_worker(&probe, &ahead, &chain)[0].level, FindingLevel::Failure);
    }
}
