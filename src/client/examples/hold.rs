//! Holds `app/scanner` and prints its fencing token once a second.
//!
//! Usage: `hold BUNDLE_FOLDER HOST:PORT...`

use cryptorun_client::lease::Candidate;
use cryptorun_client::{TlsFiles, TlsStore};
use std::error::Error;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let bundle = arguments.next().ok_or("usage: hold BUNDLE_FOLDER HOST:PORT...")?;
    let tls = TlsStore::load(TlsFiles::in_folder(bundle.as_ref()))?;
    let candidate = Candidate::join("app/scanner".parse()?, arguments.collect(), &tls)?;
    loop {
        let tenure = candidate.acquire().await?;
        tenure.started();
        tokio::select! {
            reason = tenure.must_stop() => println!("stopping: {reason:?}"),
            () = work(tenure.fencing_token()) => {}
        }
        // The `Tenure` (the permission to work) is dropped here, which lets the next lease holder start.
    }
}

async fn work(token: i64) {
    loop {
        println!("writing with token {token}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
