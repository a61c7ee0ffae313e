//! Keeps `deploy render --prune` from revoking an approver whose approval the change itself needs.
//!
//! Rendering contacts no cluster, so the `cluster.yaml` of the previous run stands for the configuration in force.

use super::DeployError;
use super::bundles::Bundles;
use cryptorun_control::settings::read_cluster;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::roster::QUORUM_MIN;
use cryptorun_core::model::users::{OperatorId, Role};
use cryptorun_platform::identity::SpiffeId;
use cryptorun_view::render::text::list;

/// The users of the previous run.
pub struct EarlierUsers<'a> {
    bundles: &'a Bundles<'a>,
    config: Option<ClusterConfig>,
}

impl<'a> EarlierUsers<'a> {
    pub fn read(bundles: &'a Bundles<'a>) -> Self {
        Self { bundles, config: read_cluster(&bundles.out.join("cluster.yaml")).ok() }
    }

    /// Returns whether an identity, in whatever region, is that of a user or service that has left the file.
    pub fn has_left(&self, id: &SpiffeId) -> bool {
        let Some(name) = id.user() else { return false };
        self.config.as_ref().is_some_and(|it| it.people.contains_key(&name))
            && self
                .bundles
                .identities
                .iter()
                .all(|it| (it.id.class, &it.id.id) != (id.class, &id.id))
    }

    /// Says which approvals the removal of approvers needs. Unless `force` is set, refuses if the remaining users
    /// cannot give them.
    pub fn check_departures(&self, force: bool) -> Result<(), DeployError> {
        let Some(config) = &self.config else { return Ok(()) };
        let deployment = self.bundles.deployment;
        let stays = |name: &&OperatorId| deployment.read_users.iter().any(|it| it.name == name.0);
        let (staying, leaving): (Vec<_>, Vec<_>) =
            self.users_with_access(config, Role::Approver).partition(stays);
        if leaving.is_empty() {
            return Ok(());
        }
        let needed = config.approvals_for_rule_change() as usize;
        let needed = match deployment.signed_approvals {
            true => needed.max(QUORUM_MIN as usize),
            false => needed,
        };
        let needed = needed.min(staying.len() + leaving.len());
        let has_admin = self.users_with_access(config, Role::Admin).any(|it| stays(&it));
        let (is_safe, leaving) = (has_admin && staying.len() >= needed, list(&leaving));
        let needs =
            format!("the removal of {leaving} needs an admin's request and {needed} approvals");
        let remain = if staying.is_empty() { "no user".to_owned() } else { list(&staying) };
        if is_safe {
            say!(
                "{needs}, which {remain} can give; apply it before you install the hosts' bundles"
            );
        } else if force {
            eprintln!(
                "warning: {needs}, and only {remain} would remain; once a host's bundle is installed, {leaving} can no longer approve it"
            );
        } else {
            let invite = match deployment.signed_approvals {
                true => "invite the successor: cryptorun user invite NAME",
                false => "give the successor their bundle",
            };
            return Err(DeployError::Refused(format!(
                "{needs}, but of the approvers who have a certificate only {remain} would remain; nothing was changed. The safe order is:
  1. keep {leaving} in the deployment file, add the successor, and render
  2. apply the configuration, and have it approved
  3. {invite}
  4. remove {leaving}, render with --prune, apply, and install the hosts' bundles
For a stolen key, or if the cluster is not initialized yet, add --force."
            )));
        }
        Ok(())
    }

    /// Returns the users who have a role everywhere, without those who are known to have no certificate.
    fn users_with_access<'c>(
        &'c self,
        config: &'c ClusterConfig,
        role: Role,
    ) -> impl Iterator<Item = &'c OperatorId> {
        let deployment = self.bundles.deployment;
        let is_unknown = deployment.signed_approvals && deployment.certificates.own_ca.is_some();
        let users = config.people.iter().filter(move |(name, person)| {
            !name.is_service()
                && person.has_global_role(role)
                && (is_unknown || self.bundles.user_folder(&name.0).join("cert.pem").exists())
        });
        users.map(|(name, _)| name)
    }
}
