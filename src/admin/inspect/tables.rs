//! Checks access to a worker's history tables and backups: that the Unix group in `cold.read_group` exists, and that
//! each S3 bucket accepts the worker's keys.

use cryptorun_cli::commands::doctor::{Finding, FindingBuilder};
use cryptorun_worker::app::backup::Destination;
use cryptorun_worker::app::settings::WorkerSettings;
use cryptorun_worker::tiers::cold::bucket::{BucketCredentials, BucketSettings};
use cryptorun_worker::tiers::cold::sharing::group_id;
use std::path::Path;

pub(super) async fn check(worker: &WorkerSettings) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(group) = &worker.read_group {
        let probe = FindingBuilder::new("tables", group);
        findings.push(match group_id(group) {
            Ok(_) => probe.ok("the group in `cold.read_group` exists"),
            Err(error) => {
                probe.fail(error.to_string(), "create the group, and add the worker's user to it")
            }
        });
    }
    if let Some(bucket) = &worker.bucket {
        findings.push(check_bucket("tables", "cold.s3", bucket).await);
    }
    if let Some(Destination::Bucket(bucket)) = &worker.backup.destination {
        findings.push(check_bucket("backups", "backup.s3", bucket).await);
    }
    findings
}

async fn check_bucket(check: &'static str, key: &str, bucket: &BucketSettings) -> Finding {
    let probe = FindingBuilder::new(check, bucket.address(Path::new("")));
    let lacks_keys = bucket.credentials == BucketCredentials::Environment
        && std::env::var_os("AWS_ACCESS_KEY_ID").is_none();
    match bucket.check().await {
        Ok(()) => probe.ok("the bucket answers and accepts the keys"),
        Err(_) if lacks_keys => probe.warn(
            "the bucket was not checked, because its keys are not in this shell's environment",
            "export the variables of the service's environment file, and run this again",
        ),
        Err(error) => probe.fail(
            format!("cannot list the bucket: {error}"),
            format!("correct `{key}`, or the keys"),
        ),
    }
}
