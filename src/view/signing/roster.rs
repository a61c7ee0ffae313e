//! Reads and verifies the roster, and describes the differences between two entries.

use crate::client::CliClient;
use crate::failure::Failure;
use crate::render::text::{list, one_line};
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::roster::chain::{ChainError, EntryBasis, RosterChain};
use cryptorun_core::model::roster::{Roster, StandingRule};
use cryptorun_core::model::statement::{SignedStatement, Statement};
use cryptorun_core::wire::RosterStatus;

pub async fn fetch_roster(client: &CliClient) -> Result<RosterStatus, Failure> {
    client.get("/v1/roster").await
}

/// The roster's entries, with their links and signatures checked in this process.
#[derive(Clone, Debug, Default)]
pub struct VerifiedRoster {
    pub chain: RosterChain,
    /// For each entry, the reason why its signatures suffice; absent for a recovery that no user signed.
    pub bases: Vec<Option<EntryBasis>>,
}

impl VerifiedRoster {
    /// # Errors
    /// An entry is invalid, or the node's summary does not follow from the entries.
    pub fn new(status: &RosterStatus) -> Result<Self, Failure> {
        let invalid = |why: String| {
            Failure::check_hint(
                format!("the roster that the cluster sent does not verify: {why}"),
                "sign nothing; compare with another node through --endpoints, and run: cryptorun audit verify",
            )
        };
        let mut roster = Self::default();
        for signed in &status.entries {
            roster.push(signed).map_err(|error| invalid(error.to_string()))?;
        }
        let summary = (status.current.as_ref(), status.first_hash);
        match summary == (roster.chain.current(), roster.chain.first_hash()) {
            true => Ok(roster),
            false => Err(invalid("its summary differs from its entries".to_owned())),
        }
    }

    fn push(&mut self, signed: &SignedStatement) -> Result<(), ChainError> {
        // Workers accept such an entry only if their settings name it, so accepting it here gives a node nothing.
        let change = signed.statement.get("change").unwrap_or_default();
        let is_unsigned =
            change.starts_with("recovery: ") && change.ends_with("without any signature");
        let basis = match self.chain.push(signed.clone()) {
            Err(ChainError::TooFewSigners { .. }) if is_unsigned => {
                self.chain.push_trusted(signed.clone()).map(|()| None)
            }
            other => other.map(Some),
        };
        self.bases.push(basis?);
        Ok(())
    }
}

/// Returns the lines that `next` removes (`-`) and adds (`+`), with fingerprints in place of keys.
pub fn differences(previous: Option<&Roster>, next: &Roster) -> Vec<String> {
    let (before, after) = (previous.map(describe).unwrap_or_default(), describe(next));
    let removed =
        before.iter().filter(|line| !after.contains(line)).map(|line| format!("- {line}"));
    let added = after.iter().filter(|line| !before.contains(line)).map(|line| format!("+ {line}"));
    removed.chain(added).map(|line| one_line(&line)).collect()
}

/// Describes a scope's standing rule in one line.
pub fn describe_rule(rule: &StandingRule) -> String {
    let StandingRule { mode, approvals, members, on_silence, first, since } = rule;
    let silence = on_silence.as_ref().map(|it| {
        format!(
            "; after {} of silence, approvals {} for {} that loses at most {} rows",
            format_duration(it.after),
            it.people,
            list(&it.kinds),
            it.max_loss_rows
        )
    });
    let (members, silence) = (list(members), silence.unwrap_or_default());
    format!(
        "mode {mode}, approvals {approvals}, in {members} (first {first}, entry {since}){silence}"
    )
}

fn describe(roster: &Roster) -> Vec<String> {
    let mut written = Statement::new("");
    roster.write(&mut written);
    let mut lines = vec![format!("quorum: {}", roster.quorum)];
    lines.extend(roster.settings.described().map(|(name, value)| format!("{name}: {value}")));
    lines.extend(written.all("user").map(|user| format!("user: {user}")));
    for (id, user) in &roster.users {
        lines.extend(user.keys.iter().map(|key| format!("key: {id} {}", key.fingerprint())));
    }
    lines.extend(written.all("suspended").map(|user| format!("suspended: {user}")));
    lines.extend(
        roster.rules.iter().map(|(id, rule)| format!("rule: {id} {}", describe_rule(rule))),
    );
    let listed = written
        .lines()
        .filter(|(key, _)| ["complete", "keyless", "service", "tls key"].contains(key));
    lines.extend(listed.map(|(key, value)| format!("{key}: {value}")));
    let workers = roster.listed.iter().flat_map(|it| &it.workers);
    lines.extend(workers.map(|(name, key)| format!("worker: {name} {}", key.fingerprint())));
    lines
}
