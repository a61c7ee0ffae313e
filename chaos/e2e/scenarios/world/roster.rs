//! Reads and changes a lab's roster.

use super::{READ_TIMEOUT, World, run_cli_as};
use crate::runbook::requested_id;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::statement::{AUDIT_SIGNED, ProposalId, split_audit_detail};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::ssh::PublicKey;
use cryptorun_core::wire::RosterStatus;
use cryptorun_lab::probe::{OrFail, Result, wait_for};
use std::fs;

const NO_ROSTER: &str = "signed approvals are off";

impl World {
    pub async fn roster(&self) -> Result<Roster> {
        self.roster_status().await?.current.or_fail(NO_ROSTER)
    }

    pub async fn first_roster_hash(&self) -> Result<Hash> {
        self.roster_status().await?.first_hash.or_fail(NO_ROSTER)
    }

    /// Returns the keys with which a request was signed, according to the audit log.
    pub async fn signing_keys_of(&self, request: ProposalId) -> Result<Vec<PublicKey>> {
        let (entries, subject) = (self.audit().await?.entries, request.to_string());
        let signed = entries.iter().filter(|it| it.action == AUDIT_SIGNED && it.subject == subject);
        let signed = signed.filter_map(|it| split_audit_detail(&it.detail));
        signed.map(|(statement, signature)| Ok(signature.verify(&statement.0)?)).collect()
    }

    /// Removes eve from the configuration, and so from the roster. Leaves the lab's `cluster.yaml` as it is.
    pub async fn remove_eve(&self) -> Result {
        let text = fs::read_to_string(self.lab.config_file("cluster"))?;
        let file = self.lab.config_file("without-eve").display().to_string();
        fs::write(&file, text.replace("  eve: { roles: [approver] }\n", ""))?;
        self.request_and_approve(&["config", "apply", &file, "--execute", "--reason", "eve leaves"])
            .await
    }

    /// Runs a command that requests a rule change, and has ben approve it.
    pub async fn request_and_approve(&self, args: &[&str]) -> Result {
        let output = self.run_cli(args, &[6]).await?;
        let rule = requested_id(&output.stdout, "R-").or_fail(&output)?;
        let approve = ["replication", "approve", &rule, "--yes"];
        run_cli_as(&self.users.ben, &approve, &[0]).await.map(drop)
    }

    async fn roster_status(&self) -> Result<RosterStatus> {
        wait_for("the roster", READ_TIMEOUT, async || Ok(self.ana().roster().await?)).await
    }
}
