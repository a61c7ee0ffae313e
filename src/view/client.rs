//! Builds the API client from the command line's options.

use crate::args::ClientArgs;
use crate::failure::Failure;
use cryptorun_platform::settings::parse_endpoint;
use cryptorun_platform::tls::{TlsError, TlsFiles, TlsStore};
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use cryptorun_client::api::query;

/// The API client, with the command line's error type.
pub type CliClient = cryptorun_client::api::Client<Failure>;

/// How long a read waits for one node before it is also sent to the next.
pub const HEDGE_AFTER: Duration = Duration::from_millis(1_500);

const CREDENTIALS_HINT: &str = "add your bundle with `cryptorun context add FOLDER`, or set CRYPTORUN_ENDPOINTS, _CA, _CERT and _KEY; to run a cluster on this machine: cryptorun start";
const RENEWAL_HINT: &str = "if it has expired, an admin runs `cryptorun pki renew` and sends you your folder; install it with: cryptorun user renew FOLDER";

/// Builds a client from the command-line options, environment variables and the saved context (`cryptorun context`).
pub fn connect(args: &ClientArgs) -> Result<CliClient, Failure> {
    let (endpoints, tls) = credentials(args)?;
    Ok(CliClient::over_tls(endpoints, &tls)
        .with_hedged_reads(HEDGE_AFTER)
        .waiting_for_elections()
        .with_request(args.request.clone()))
}

/// Returns the endpoints and TLS credentials given by the command-line options, environment variables and the saved
/// context.
pub fn credentials(args: &ClientArgs) -> Result<(Vec<String>, Arc<TlsStore>), Failure> {
    let args = &crate::contexts::resolve(args)?;
    let endpoints = endpoints(&args.endpoints)?;
    let files = TlsFiles {
        ca: required_path(&args.ca, "CRYPTORUN_CA", "--ca")?,
        cert: required_path(&args.cert, "CRYPTORUN_CERT", "--cert")?,
        key: required_path(&args.key, "CRYPTORUN_KEY", "--key")?,
        crl: args.crl.clone().filter(|path| !path.as_os_str().is_empty()),
    };
    let tls = TlsStore::enroll_and_load(files).map_err(|e| {
        let cause = e.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        let is_invalid = matches!(e, TlsError::NotValid { .. });
        Failure::usage_hint(
            format!("{e}{cause}"),
            if is_invalid { RENEWAL_HINT } else { CREDENTIALS_HINT },
        )
    })?;
    for warning in tls.expiry_warnings() {
        eprintln!("warning: your {warning}; ask for a renewed bundle");
    }
    Ok((endpoints, tls))
}

/// Returns the name in the caller's certificate, without asking a node.
pub fn own_name(args: &ClientArgs) -> Option<String> {
    let ClientArgs { ca, cert, key, .. } = crate::contexts::resolve(args).ok()?;
    let tls = TlsStore::load(TlsFiles { ca: ca?, cert: cert?, key: key?, crl: None });
    Some(tls.ok()?.id().id)
}

fn required_path(path: &Option<PathBuf>, variable: &str, option: &str) -> Result<PathBuf, Failure> {
    let path = path.clone().filter(|p| !p.as_os_str().is_empty()).ok_or_else(|| {
        Failure::usage_hint(format!("neither {option} nor {variable} is given"), CREDENTIALS_HINT)
    })?;
    if path.as_os_str().as_encoded_bytes().ends_with(b"\r") {
        return Err(Failure::usage_hint(
            format!(
                "{variable} ends in a carriage return: it was set by a file with Windows line ends"
            ),
            "write that file with Unix line ends, as by: sed -i 's/\\r$//' FILE",
        ));
    }
    Ok(path)
}

/// Parses the endpoints into `host:port` form. Fails if there are none.
pub fn endpoints(given: &[String]) -> Result<Vec<String>, Failure> {
    let given: Vec<&str> = given.iter().map(|e| e.trim()).filter(|e| !e.is_empty()).collect();
    if given.is_empty() {
        return Err(Failure::usage_hint(
            "neither --endpoints nor CRYPTORUN_ENDPOINTS is given",
            CREDENTIALS_HINT,
        ));
    }
    let read = |endpoint: &&str| {
        parse_endpoint(endpoint).map_err(|why| {
            Failure::usage(format!("'{endpoint}' is not an endpoint like 10.0.0.1:7400: {why}"))
        })
    };
    given.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn carriage_return_is_trimmed_from_endpoints_and_reported_in_paths() {
        assert_eq!(endpoints(&["h:7400\r".to_owned()]).unwrap(), ["h:7400"]);
        let ca = Some(PathBuf::from("/etc/cryptorun/ca.pem\r"));
        let failure = required_path(&ca, "CRYPTORUN_CA", "--ca").unwrap_err();
        let text = format!("{failure:?}");
        assert!(text.contains("CRYPTORUN_CA") && text.contains("Windows line ends"), "{text}");
    }
}
