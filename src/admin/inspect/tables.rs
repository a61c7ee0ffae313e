//! Checks access to a worker's history tables: that the Unix group in `cold.read_group` exists, or that the S3 bucket
//! accepts the worker's keys.

use cryptorun_cli::commands::doctor::{Finding, FindingBuilder};
use cryptorun_worker::app::settings::WorkerSettings;
use cryptorun_worker::tiers::cold::bucket::BucketCredentials;
use cryptorun_worker::tiers::cold::sharing::group_id;
use std::path::Path;

pub(super) async fn check(worker: &WorkerSettings) -> Option<Finding> {
    if let Some(group) = &worker.read_group {
        let probe = FindingBuilder::new("tables", group);
        return Some(match group_id(group) {
            Ok(_) => probe.ok("the group in `cold.read_group` exists"),
            Err(error) => {
                probe.fail(error.to_string(), "create the group, and add the worker's user to it")
            }
        });
    }
    let bucket = worker.bucket.as_ref()?;
    let probe = FindingBuilder::new("tables", bucket.address(Path::new("")));
    let lacks_keys = bucket.credentials == BucketCredentials::Environment
        && std::env::var_os("AWS_ACCESS_KEY_ID").is_none();
    Some(match bucket.check().await {
        Ok(()) => probe.ok("the bucket answers and accepts the keys"),
        Err(_) if lacks_keys => probe.warn(
            "the bucket was not checked, because its keys are not in this shell's environment",
            "export the variables of the worker's environment file, and run this again",
        ),
        Err(error) => {
            probe.fail(format!("cannot list the bucket: {error}"), "correct `cold.s3`, or the keys")
        }
    })
}
