//! The production transport: HTTPS with a client certificate.

use super::transport::{Download, Event, Events, Method, Reply, Request, SendError, Transport};
use super::{ApiError, Client};
use async_trait::async_trait;
use cryptorun_platform::https::{self, HttpError, HttpsClient};
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::random::OsRandom;
use cryptorun_platform::tls::{Expect, TlsStore};
use futures_util::StreamExt;
use std::sync::Arc;
use std::time::Duration;

/// An event stream that is idle for this long is considered dead. Servers send a keep-alive comment every 5 s.
const EVENTS_IDLE: Duration = Duration::from_secs(30);

impl<E: From<ApiError>> Client<E> {
    /// Returns a client that tries these `host:port` endpoints in order.
    pub fn over_tls(endpoints: Vec<String>, tls: &Arc<TlsStore>) -> Self {
        let expect =
            Expect::any_of(&tls.id().cluster, &[IdentityClass::Node, IdentityClass::Worker]);
        let transport = Https { client: HttpsClient::new(tls, expect) };
        Self::new(endpoints, Arc::new(transport), Arc::new(OsRandom))
    }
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
        let request = https::HttpsRequest {
            method: match request.method {
                Method::Get => hyper::Method::GET,
                Method::Post => hyper::Method::POST,
                Method::Delete => hyper::Method::DELETE,
            },
            path: request.path.clone(),
            headers: request.headers.clone(),
            body: request.body.clone(),
        };
        let reply = self.client.send(endpoint, request, timeout).await.map_err(to_send_error)?;
        Ok(to_reply(reply))
    }

    async fn download(
        &self,
        endpoint: &str,
        path: &str,
        idle: Duration,
    ) -> Result<Result<Download, Reply>, SendError> {
        let body = self.client.download(endpoint, path, idle).await.map_err(to_send_error)?;
        Ok(body.map_err(to_reply).map(|(headers, parts)| Download {
            headers: to_pairs(&headers),
            chunks: parts.map(|part| part.map_err(|it| it.to_string())).boxed(),
        }))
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
            // Status 410 means that the server no longer has the events at the requested log index. The body is a
            // single event from which the caller can resume.
            Err(HttpError::NotEvents { response, .. }) if response.status.as_u16() == 410 => {
                let once = Event::parse(&String::from_utf8_lossy(&response.body));
                Ok(Ok(futures_util::stream::iter(once.map(Ok)).boxed()))
            }
            Err(HttpError::NotEvents { response, .. }) => Ok(Err(to_reply(*response))),
            Err(other) => Err(to_send_error(other)),
        }
    }
}

fn to_reply(reply: https::Response) -> Reply {
    Reply { status: reply.status.as_u16(), headers: to_pairs(&reply.headers), body: reply.body }
}

fn to_pairs(headers: &hyper::HeaderMap) -> Vec<(String, String)> {
    let text =
        |value: &hyper::header::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    headers.iter().map(|(name, value)| (name.as_str().to_owned(), text(value))).collect()
}

/// Converts an HTTP error, keeping only its cause because the caller adds the endpoint.
fn to_send_error(error: HttpError) -> SendError {
    let text = error.cause().map_or_else(|| error.to_string(), ToString::to_string);
    match error.is_safe_to_retry() {
        true => SendError::NotSent(text),
        false => SendError::NoAnswer(text),
    }
}
