//! Renews every certificate, revokes one, and replaces the CA, all under load.

use super::{check_no_lease_moved, check_no_write_lost};
use crate::runbook::Runbook;
use crate::verdict::check;
use crate::world::{World, fetch_page};
use cryptorun_core::wire::{Credentials, NodeCredentials};
use cryptorun_lab::demo::CLUSTER;
use cryptorun_lab::demo::layout::TRUST_DOMAIN;
use cryptorun_lab::probe::{OrFail, Result};
use std::collections::BTreeSet;

const NAME: &str = "rotate-certificates";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/rotate-certificates.md");
const RENEWALS_METRIC: &str = "cryptorun_renewals_total";

pub async fn run(world: &World) -> Result {
    let before = world.baseline().await?;
    let rotation = async {
        let earlier = renewal_counts(world).await?;
        rotate_all_certificates(world).await?;
        let later = renewal_counts(world).await?;
        let [answered, retried, lost] = std::array::from_fn(|at| later[at] - earlier[at]);
        let text = format!("{answered} answered, {retried} retried, {lost} lost by three workers");
        check("no renewal is dropped", lost == 0 && answered > 0, text);
        Ok(())
    };
    check_no_write_lost(world, NAME, &before, rotation).await?;
    check_no_lease_moved(world, &before).await
}

async fn rotate_all_certificates(world: &World) -> Result {
    let book = Runbook::new(world, NAME, RUNBOOK)
        .with_path("AUTHORITY", "pki/authority")
        .with_path("NEW", "pki/new")
        .with_path("LOST", "pki/eve")
        .with("DOMAIN", TRUST_DOMAIN)
        .with("CLUSTER", CLUSTER);
    // A name that has never connected would take any key.
    world.users.eve.run_cli(&["whoami"]).await?;
    let first = certificate_serials(world).await?;
    book.follow(&["Renew one certificate"]).await?;
    let second = certificate_serials(world).await?;
    check_all_replaced("every certificate is renewed", &first, &second);
    book.follow(&["Revoke a certificate", "Replace the CA"]).await?;
    let third = certificate_serials(world).await?;
    check_all_replaced("every certificate is reissued by the new CA", &second, &third);
    Ok(())
}

async fn certificate_serials(world: &World) -> Result<BTreeSet<String>> {
    let nodes: Vec<NodeCredentials> = world.ana().get_from_node(0, "/v1/cluster/certs").await?;
    let mut serials: BTreeSet<String> =
        nodes.into_iter().filter_map(|node| Some(node.credentials?.presents.serial)).collect();
    for site in &world.lab.sites {
        serials.insert(world.get::<Credentials>(site, "/v1/certs").await?.presents.serial);
    }
    Ok(serials)
}

fn check_all_replaced(check_name: &str, before: &BTreeSet<String>, after: &BTreeSet<String>) {
    let kept = before.intersection(after).count();
    let all = before.len() == 6 && after.len() == 6 && kept == 0;
    check(check_name, all, format!("{} of 6, {kept} of them unchanged", after.len()));
}

/// Returns the numbers of answered, retried and lost lease renewals, summed over all workers.
async fn renewal_counts(world: &World) -> Result<[u64; 3]> {
    let mut sums = [0; 3];
    for site in &world.lab.sites {
        let page = fetch_page(site.worker_health, "/metrics").await?;
        for (sum, outcome) in sums.iter_mut().zip(["answered", "retried", "lost"]) {
            let sample = format!("{RENEWALS_METRIC}{{outcome=\"{outcome}\"}} ");
            let count =
                page.lines().find_map(|line| line.strip_prefix(&sample)?.parse::<u64>().ok());
            *sum += count.or_fail(format!("no {sample}on the metrics page of {}", site.name))?;
        }
    }
    Ok(sums)
}
