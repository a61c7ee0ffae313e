//! Checks that one user, even an admin who holds the CA, cannot approve for two, and that every attempt is audited.

mod access;
mod forgeries;
mod keys;

use crate::Arguments;
use crate::judge::run_case;
use crate::verdict::{check_ok, ok_or_fail};
use crate::world::{LabConfig, World, replace_in_config};
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Accepted;
use cryptorun_lab::demo::Lab;
use cryptorun_lab::demo::operator::OperatorError;
use cryptorun_lab::probe::{OrFail, Result, ensure, fail, wait_for};

/// A user who may request moves, but not approve them.
const OPERATOR: &str = "operator";
/// A service that may read, and so relay signatures.
const RELAY: &str = "relay";
/// Nodes audit the requests that they reject by themselves shortly after the response.
const AUDIT_TIMEOUT: Millis = Millis::secs(20);

pub async fn run(arguments: &Arguments) -> Result {
    let config = LabConfig { setup: Some(&add_users), ..LabConfig::default() };
    run_case(&config, "signatures forgeries", arguments, forgeries::run).await?;
    run_case(&config, "signatures keys", arguments, keys::run).await?;
    run_case(&config, "signatures access", arguments, access::run).await
}

fn add_users(lab: &Lab) -> Result {
    let users = format!(
        "\npeople:\n  {OPERATOR}: {{ roles: [operator] }}\n  \"service:{RELAY}\": {{ roles: [reader] }}\n"
    );
    replace_in_config(lab, "cluster", "\npeople:\n", &users)
}

/// Checks that an attempt is refused with the problem type `kind`, and that the audit log then has that refusal.
async fn check_refused(
    world: &World,
    name: &str,
    kind: &str,
    attempt: impl Future<Output = Result<Accepted, OperatorError>>,
) {
    let Some(before) = ok_or_fail(name, world.audit().await) else { return };
    let evidence = async {
        match attempt.await {
            Err(OperatorError::Refused(problem)) => {
                ensure(problem.name() == kind, format!("{}: {}", problem.name(), problem.detail))?
            }
            Err(other) => return Err(other.into()),
            Ok(accepted) => return fail(format!("ACCEPTED: {:?}", accepted.outcome)),
        }
        wait_for_audit(world, before.end.seq, |it| is_refusal(it, kind)).await
    };
    check_ok(&format!("{name} is refused and audited"), evidence.await);
}

fn is_refusal(entry: &AuditEntry, kind: &str) -> bool {
    entry.action == "refused" && entry.detail.starts_with(kind)
}

/// Waits for an audit entry with a sequence number above `after`, and returns its text.
async fn wait_for_audit(
    world: &World,
    after: u64,
    is_wanted: impl Fn(&AuditEntry) -> bool,
) -> Result<String> {
    wait_for("the audit entry", AUDIT_TIMEOUT, async || {
        let entries = world.audit_entries_after(after).await?;
        let last = entries.last().map_or("no new entry", |it| &it.detail);
        let AuditEntry { actor, action, subject, detail, .. } =
            entries.iter().find(|it| is_wanted(it)).or_fail(last)?;
        Ok(format!("{actor} {action} {subject}: {detail}"))
    })
    .await
}

async fn cancel(world: &World, request: ProposalId) -> Result {
    world.run_cli(&["replication", "cancel", &request.to_string()], &[0]).await.map(drop)
}
