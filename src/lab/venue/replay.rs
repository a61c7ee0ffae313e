//! Serves a recording of `cryptorun venue check`, or a worker's unreadable frames, as if it were the venue.
//!
//! Each connection gets the recorded frames of its path at their recorded pace, whatever it sends. A request gets the
//! next recorded response to the same request, apart from the times in it, and after those the last one again.

use super::{VenueError, listen, until_drained};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use cryptorun_platform::lock;
use cryptorun_platform::text::{self, InvalidBytes};
use futures_util::{SinkExt, StreamExt};
use serde::Deserialize;
use std::collections::{BTreeMap, VecDeque};
use std::future::IntoFuture;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request};
use tokio_util::sync::CancellationToken;

/// The parameters that differ between a recording and its replay.
const IGNORED_PARAMETERS: [&str; 5] = ["since", "start", "end", "endTime", "after"];
/// The longest wait for a frame or a response. It is shorter than a client's timeouts.
const WAIT_MAX: Duration = Duration::from_secs(5);

pub struct Replay {
    websocket: TcpListener,
    rest: TcpListener,
    recorded: Arc<Recorded>,
}

struct Recorded {
    /// The entries of each connection, by its path below the WebSocket address.
    streams: BTreeMap<String, Vec<Entry>>,
    responses: Mutex<BTreeMap<String, VecDeque<Entry>>>,
    /// When the first response was served, and its recorded time.
    first_response: Mutex<Option<(Instant, u64)>>,
}

/// The fields of a recording's line that a replay needs.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Entry {
    recording: Option<u32>,
    at_ms: u64,
    event: String,
    stream: Option<String>,
    text: String,
    path: String,
    status: Option<u16>,
    headers: BTreeMap<String, String>,
    body: String,
}

impl Replay {
    pub async fn bind(
        path: &Path,
        websocket: SocketAddr,
        rest: SocketAddr,
    ) -> Result<Self, VenueError> {
        let text = text::read(path, InvalidBytes::Reject)
            .map_err(|source| VenueError::Unreadable { path: path.to_owned(), source })?;
        let recorded = Recorded::parse(&text).map_err(|(line, reason)| VenueError::Recording {
            path: path.to_owned(),
            line,
            reason,
        })?;
        let (websocket, rest) =
            (listen("the WebSocket", websocket).await?, listen("REST", rest).await?);
        Ok(Self { websocket, rest, recorded: Arc::new(recorded) })
    }

    /// Returns the WebSocket and REST addresses.
    pub fn addresses(&self) -> std::io::Result<[SocketAddr; 2]> {
        Ok([self.websocket.local_addr()?, self.rest.local_addr()?])
    }

    pub async fn run(self, shutdown: CancellationToken) -> Result<(), VenueError> {
        let router = Router::new().fallback(respond).with_state(Arc::clone(&self.recorded));
        let rest = axum::serve(self.rest, router)
            .with_graceful_shutdown(shutdown.clone().cancelled_owned());
        let streams = async {
            let mut connections = JoinSet::new();
            loop {
                let (socket, _) = self.websocket.accept().await?;
                while connections.try_join_next().is_some() {}
                connections.spawn(stream(socket, Arc::clone(&self.recorded)));
            }
        };
        tokio::select! {
            ended = until_drained(rest.into_future(), &shutdown) => ended,
            failed = streams => failed,
        }
        .map_err(|source| VenueError::Stopped { purpose: "replaying", source })
    }
}

impl Recorded {
    fn parse(text: &str) -> Result<Self, (usize, String)> {
        let (mut streams, mut responses) =
            (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, VecDeque<_>>::new());
        let lines = (1..).zip(text.lines());
        let mut entries = lines.filter(|(_, text)| !text.trim().is_empty()).map(|(line, text)| {
            serde_json::from_str::<Entry>(text).map_err(|error| (line, error.to_string()))
        });
        if entries.next().and_then(|it| it.ok()?.recording) != Some(1) {
            return Err((
                1,
                "this is not a recording of `cryptorun venue check --record FILE`".to_owned(),
            ));
        }
        for entry in entries {
            let entry = entry?;
            match &entry.stream {
                Some(path) => streams.entry(path.clone()).or_default().push(entry),
                None if entry.event == "response" => {
                    responses.entry(without_times(&entry.path)).or_default().push_back(entry);
                }
                None => {}
            }
        }
        Ok(Self { streams, responses: responses.into(), first_response: Mutex::default() })
    }

    fn next_response(&self, uri: &Uri) -> Option<Entry> {
        let mut responses = lock(&self.responses);
        // A client appends the query of its configured address, which is never recorded.
        let mut request = without_times(uri.path_and_query()?.as_str());
        while !responses.contains_key(&request) {
            request.truncate(request.rfind('&')?);
        }
        let queue = responses.get_mut(&request)?;
        if queue.len() > 1 { queue.pop_front() } else { queue.front().cloned() }
    }
}

async fn respond(State(recorded): State<Arc<Recorded>>, uri: Uri) -> Response {
    let Some(mut entry) = recorded.next_response(&uri) else {
        return (StatusCode::NOT_FOUND, "the recording has no such request").into_response();
    };
    let (begun, first_ms) =
        *lock(&recorded.first_response).get_or_insert((Instant::now(), entry.at_ms));
    let due = begun + Duration::from_millis(entry.at_ms.saturating_sub(first_ms));
    sleep_until(due.min(Instant::now() + WAIT_MAX)).await;
    // The body was recorded after decompression. The second header lets a check compare the clocks as they were.
    entry.headers.remove("content-encoding");
    entry.headers.insert("x-recorded-at-ms".to_owned(), entry.at_ms.to_string());
    let header = |(name, value): (&String, &String)| {
        Some((name.parse::<HeaderName>().ok()?, value.parse().ok()?))
    };
    let headers: HeaderMap = entry.headers.iter().filter_map(header).collect();
    (status_of(&entry).unwrap_or(StatusCode::BAD_GATEWAY), headers, entry.body).into_response()
}

#[expect(clippy::result_large_err, reason = "the handshake's callback has the library's signature")]
async fn stream(socket: TcpStream, recorded: Arc<Recorded>) {
    let mut entries: &[Entry] = &[];
    let select = |request: &Request, response| {
        let own = recorded.streams.iter().rfind(|(path, _)| request.uri().path().ends_with(*path));
        entries = own.map_or(&[], |(_, entries)| entries);
        let Some(status) = entries.first().and_then(status_of) else { return Ok(response) };
        let mut refusal = ErrorResponse::new(None);
        *refusal.status_mut() = status;
        Err(refusal)
    };
    let Ok(socket) = tokio_tungstenite::accept_hdr_async(socket, select).await else { return };
    let (mut sender, mut receiver) = socket.split();
    let send = async {
        let (mut due, mut last_ms) = (Instant::now(), entries.first().map_or(0, |it| it.at_ms));
        for entry in entries {
            due += Duration::from_millis(entry.at_ms.saturating_sub(last_ms)).min(WAIT_MAX);
            last_ms = entry.at_ms;
            sleep_until(due).await;
            let has_ended = match entry.event.as_str() {
                "received" => sender.send(Message::text(&entry.text)).await.is_err(),
                event => event == "closed",
            };
            if has_ended {
                return;
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        () = send => {}
        () = async { while let Some(Ok(_)) = receiver.next().await {} } => {}
    }
}

fn status_of(entry: &Entry) -> Option<StatusCode> {
    StatusCode::from_u16(entry.status?).ok()
}

fn without_times(path: &str) -> String {
    let is_kept =
        |part: &&str| !IGNORED_PARAMETERS.contains(&part.split('=').next().unwrap_or_default());
    path.split(['?', '&']).filter(is_kept).collect::<Vec<_>>().join("&")
}
