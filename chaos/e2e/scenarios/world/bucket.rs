//! The parts that `--bucket` adds to a lab: tables in a bucket, and a scheduled job.

use super::{World, replace_in_config};
use cryptorun_lab::demo::{Lab, REGIONS};
use cryptorun_lab::probe::{Result, ensure};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{Instant, sleep_until};

/// The region whose tables are in the bucket.
pub const BUCKET_REGION: &str = REGIONS[2];
/// The test server's keys, which are no secret.
const KEY_ID: &str = "trial";
const SECRET: &str = "no-secret";
/// A job's period must be longer than twice this time.
const JOB_WAIT: Duration = Duration::from_secs(10);

pub(super) fn move_tables_to_bucket(lab: &Lab, url: &str) -> Result {
    let keys = lab.folder.join("bucket-keys");
    fs::write(
        &keys,
        format!("[default]\naws_access_key_id={KEY_ID}\naws_secret_access_key={SECRET}\n"),
    )?;
    fs::set_permissions(&keys, fs::Permissions::from_mode(0o600))?;
    let (prefix, keys) =
        (format!("lab-{}-{}", std::process::id(), SystemClock.wall().0), keys.display());
    let settings = format!(
        "cold: {{ s3: {{ bucket: history, prefix: {prefix}, region: {BUCKET_REGION}, endpoint: '{url}', credentials: {keys} }},"
    );
    replace_in_config(lab, &format!("worker-{BUCKET_REGION}"), "cold: {", &settings)
}

impl World {
    /// Runs one period of the scheduled job, in the region to which it is assigned.
    pub async fn run_job(&self) -> Result {
        sleep_until(self.next_job_at.get()).await;
        let (site, wait) = (self.site(REGIONS[0])?, format!("{}s", JOB_WAIT.as_secs()));
        let identity = self.lab.identity_folder(&site.service_certificate_name());
        let mut job = Command::new(&self.lab.program);
        job.args(["lease", "run", "app/scanner", "--once", "--wait", &wait, "--", "echo", "ran"])
            .env_clear();
        job.env("PATH", std::env::var("PATH").unwrap_or_default());
        job.env("CRYPTORUN_ENDPOINTS", self.lab.endpoints_from(site).join(","));
        for (name, file) in [("CERT", "cert.pem"), ("KEY", "key.pem"), ("CA", "ca.pem")] {
            job.env(format!("CRYPTORUN_{name}"), identity.join(file));
        }
        let output = job.kill_on_drop(true).output().await?;
        self.next_job_at.set(Instant::now() + 2 * JOB_WAIT);
        ensure(
            output.status.success() && output.stdout == b"ran\n",
            format!("the job did not run: {output:?}"),
        )
    }

    /// Deletes a table's file on a disk or in the bucket.
    pub async fn delete_table_file(&self, address: &str) -> Result {
        let Some((key, url)) = address.strip_prefix("s3://").zip(self.bucket.as_ref()) else {
            return Ok(fs::remove_file(address)?);
        };
        let mut curl = Command::new("curl");
        curl.args([
            "-fsS",
            "-X",
            "DELETE",
            "--aws-sigv4",
            "aws:amz:eu-west-1:s3",
            "--user",
            &format!("{KEY_ID}:{SECRET}"),
        ]);
        let output = curl.arg(format!("{url}/{}", key.replace('=', "%3D"))).output().await?;
        ensure(output.status.success(), format!("cannot delete {address}: {output:?}"))
    }
}
