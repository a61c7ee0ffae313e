//! The real way to the cluster: mutual TLS with the operator's certificate.

use super::Client;
use super::transport::{Event, Events, Method, Reply, Request, SendError, Transport};
use crate::args::ClientArgs;
use crate::failure::Failure;
use async_trait::async_trait;
use cryptorun_platform::https::{self, HttpError, HttpsClient};
use cryptorun_platform::identity::Class;
use cryptorun_platform::random::OsRandom;
use cryptorun_platform::settings::parse_endpoint;
use cryptorun_platform::tls::{Expect, TlsFiles, TlsStore};
use futures_util::StreamExt;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A stream that says nothing for so long is dead: the server sends a progress event each 10 s.
const EVENTS_IDLE: Duration = Duration::from_secs(30);

const WHERE_FROM: &str = "add your bundle with `cryptorun context add FOLDER`, or set CRYPTORUN_ENDPOINTS, _CA, _CERT and _KEY";

/// Builds a client from the options, the environment and the context.
pub fn connect(args: &ClientArgs) -> Result<Client, Failure> {
    let args = &crate::contexts::resolve(args)?;
    let endpoints = endpoints(&args.endpoints)?;
    let files = TlsFiles {
        ca: needed(&args.ca, "CRYPTORUN_CA", "--ca")?,
        cert: needed(&args.cert, "CRYPTORUN_CERT", "--cert")?,
        key: needed(&args.key, "CRYPTORUN_KEY", "--key")?,
        crl: args.crl.clone().filter(|path| !path.as_os_str().is_empty()),
    };
    let tls = TlsStore::load(files).map_err(|e| {
        let cause = e.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        Failure::usage_hint(format!("{e}{cause}"), WHERE_FROM)
    })?;
    for warning in tls.expiry_warnings() {
        eprintln!("warning: your {warning}; ask for a renewed bundle");
    }
    let expect = Expect::any_of(&tls.id().cluster, &[Class::Node, Class::Worker]);
    let transport = Https { client: HttpsClient::new(&tls, expect) };
    let client = Client::new(endpoints, Arc::new(transport), Arc::new(OsRandom));
    Ok(client.with_request(args.request.clone()))
}

fn needed(path: &Option<PathBuf>, variable: &str, option: &str) -> Result<PathBuf, Failure> {
    let path = path.clone().filter(|p| !p.as_os_str().is_empty()).ok_or_else(|| {
        Failure::usage_hint(format!("neither {option} nor {variable} is given"), WHERE_FROM)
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

/// Each as `host:port`.
pub fn endpoints(given: &[String]) -> Result<Vec<String>, Failure> {
    let given: Vec<&str> = given.iter().map(|e| e.trim()).filter(|e| !e.is_empty()).collect();
    if given.is_empty() {
        return Err(Failure::usage_hint(
            "neither --endpoints nor CRYPTORUN_ENDPOINTS is given",
            WHERE_FROM,
        ));
    }
    let read = |endpoint: &&str| {
        parse_endpoint(endpoint).map_err(|why| {
            Failure::usage(format!("'{endpoint}' is not an endpoint like 10.0.0.1:7400: {why}"))
        })
    };
    given.iter().map(read).collect()
}

struct Https {
    client: HttpsClient,
}

#[async_trait]
impl Transport for Https {
    async fn send(
        &self,
        endpoint: &str,
        request: &Request,
        timeout: Duration,
    ) -> Result<Reply, SendError> {
        let request = https::Request {
            method: match request.method {
                Method::Get => hyper::Method::GET,
                Method::Post => hyper::Method::POST,
                Method::Delete => hyper::Method::DELETE,
            },
            path: request.path.clone(),
            headers: request.headers.clone(),
            body: request.body.clone(),
        };
        let reply = self.client.send(endpoint, request, timeout).await.map_err(cause)?;
        Ok(of(reply))
    }

    async fn events(&self, endpoint: &str, path: &str) -> Result<Result<Events, Reply>, SendError> {
        match self.client.events(endpoint, path, None, EVENTS_IDLE).await {
            Ok(events) => Ok(Ok(events
                .into_stream()
                .map(|event| {
                    let event = event.map_err(|e| e.to_string())?;
                    Ok(Event { name: event.name, data: event.data })
                })
                .boxed())),
            // 410: the index is no longer kept. The body is the one event to go on from.
            Err(HttpError::NotEvents { response, .. }) if response.status.as_u16() == 410 => {
                let once = Event::parse(&String::from_utf8_lossy(&response.body));
                Ok(Ok(futures_util::stream::iter(once.map(Ok)).boxed()))
            }
            Err(HttpError::NotEvents { response, .. }) => Ok(Err(of(*response))),
            Err(other) => Err(cause(other)),
        }
    }
}

fn of(reply: https::Response) -> Reply {
    let text = |value: &hyper::header::HeaderValue| value.to_str().unwrap_or_default().to_owned();
    Reply {
        status: reply.status.as_u16(),
        headers: reply.headers.iter().map(|(n, v)| (n.as_str().to_owned(), text(v))).collect(),
        body: reply.body,
    }
}

/// The endpoint stands beside the cause already.
fn cause(error: HttpError) -> SendError {
    let text = error.cause().map_or_else(|| error.to_string(), ToString::to_string);
    match error.is_safe_to_retry() {
        true => SendError::NotSent(text),
        false => SendError::NoAnswer(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_from_a_file_with_windows_line_ends_are_named_as_that() {
        assert_eq!(endpoints(&["h:7400\r".to_owned()]).unwrap(), ["h:7400"]);
        let ca = Some(PathBuf::from("/etc/cryptorun/ca.pem\r"));
        let failure = needed(&ca, "CRYPTORUN_CA", "--ca").unwrap_err();
        let text = format!("{failure:?}");
        assert!(text.contains("CRYPTORUN_CA") && text.contains("Windows line ends"), "{text}");
    }
}
