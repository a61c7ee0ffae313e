//! Renews every certificate, revokes one, and replaces the CA, all under load.

use super::{
    RunbookRunner, check_no_lease_moved, check_no_write_lost, run_default_case, under_load,
};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{ScenarioError, World, fetch_page};
use cryptorun_core::wire::{Credentials, NodeCredentials};
use cryptorun_lab::demo::layout::{CLUSTER, TRUST_DOMAIN};
use std::collections::BTreeSet;

const NAME: &str = "rotate-certificates";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/rotate-certificates.md");
const RENEWALS_METRIC: &str = "cryptorun_renewals_total";

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    run_default_case(&format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        let before = world.baseline().await?;
        let renewed = renewal_counts(world).await?;
        let acknowledged = under_load(world, NAME, rotate(world, verdicts)).await?;
        let renewals = renewal_counts(world).await?.since(&renewed);
        let text = format!("{renewals:?} of three workers");
        let none_lost = renewals.lost == 0 && renewals.answered > 0;
        verdicts.check("no renewal is dropped", none_lost, text);
        check_no_write_lost(world, &before, &acknowledged, verdicts).await?;
        check_no_lease_moved(world, &before, verdicts).await
    })
    .await
}

async fn rotate(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let pki = world.lab.folder.join("pki");
    let book = RunbookRunner::new(NAME, RUNBOOK)
        .with_path("AUTHORITY", &pki.join("authority"))
        .with_path("NEW", &pki.join("new"))
        .with_path("LOST", &pki.join("eve"))
        .with("DOMAIN", TRUST_DOMAIN)
        .with("CLUSTER", CLUSTER);
    let first = certificate_serials(world).await?;
    book.follow("Renew one certificate", world, verdicts).await?;
    let second = certificate_serials(world).await?;
    check_all_replaced("every certificate is renewed", &first, &second, verdicts);
    book.follow("Revoke a certificate", world, verdicts).await?;
    book.follow("Replace the CA", world, verdicts).await?;
    let third = certificate_serials(world).await?;
    check_all_replaced("every certificate is reissued by the new CA", &second, &third, verdicts);
    Ok(())
}

async fn certificate_serials(world: &World) -> Result<BTreeSet<String>, ScenarioError> {
    let nodes: Vec<NodeCredentials> =
        world.ana().get_from_node(0, "/v1/cluster/certs").await.map_err(ScenarioError::new)?;
    let mut serials: BTreeSet<String> =
        nodes.into_iter().filter_map(|node| Some(node.credentials?.presents.serial)).collect();
    for site in &world.lab.sites {
        let worker = site.worker_api.to_string();
        let credentials: Credentials =
            world.ana().get_from_worker(&worker, "/v1/certs").await.map_err(ScenarioError::new)?;
        serials.insert(credentials.presents.serial);
    }
    Ok(serials)
}

fn check_all_replaced(
    check_name: &str,
    before: &BTreeSet<String>,
    after: &BTreeSet<String>,
    verdicts: &mut Verdicts,
) {
    let kept = before.intersection(after).count();
    let all = before.len() == 6 && after.len() == 6 && kept == 0;
    verdicts.check(check_name, all, format!("{} of 6, {kept} of them unchanged", after.len()));
}

/// Lease renewal counts by outcome, summed over all workers.
#[derive(Debug, Default)]
struct RenewalCounts {
    answered: u64,
    retried: u64,
    lost: u64,
}

impl RenewalCounts {
    fn since(&self, earlier: &Self) -> Self {
        Self {
            answered: self.answered - earlier.answered,
            retried: self.retried - earlier.retried,
            lost: self.lost - earlier.lost,
        }
    }
}

async fn renewal_counts(world: &World) -> Result<RenewalCounts, ScenarioError> {
    let mut all = RenewalCounts::default();
    for site in &world.lab.sites {
        let page = fetch_page(site.worker_health, "/metrics").await.map_err(ScenarioError::new)?;
        let count = |outcome: &str| -> Result<u64, ScenarioError> {
            let sample = format!("{RENEWALS_METRIC}{{outcome=\"{outcome}\"}} ");
            let found = page.lines().find_map(|line| line.strip_prefix(&sample)?.parse().ok());
            found.ok_or_else(|| {
                ScenarioError::new(format!("no {sample}on the metrics page of {}", site.name))
            })
        };
        all.answered += count("answered")?;
        all.retried += count("retried")?;
        all.lost += count("lost")?;
    }
    Ok(all)
}
