//! The data port's server, which serves this worker's sinks to other regions.
//!
//! A scope is served only to regions that the cluster currently lists as its members. A scope with a residency is never
//! served outside that region, even to a listed member. Only a sealed sink serves a tail.

use crate::replication::access::Access;
use crate::replication::protocol::{
    self, FETCH, FORKS, FetchRequest, ForksRequest, PING, POSITION, PositionRequest,
    RESPONSE_BYTES_MAX, ROWS, RowsRequest, SinkHead, TAIL, TailRequest, WAIT_MS_MAX,
};
use crate::replication::snapshots::OpenSnapshots;
use crate::storage::fenced_log::fence::{Sink, SinkError};
use crate::storage::fenced_log::log::ChainError;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Position;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::net::{Duplex, Peer, PeerHandler, ServiceError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Handles the kinds of data port request that modules outside `replication` define.
#[async_trait]
pub trait CallHandler: Send + Sync + 'static {
    /// Responds to a worker's call. A call about a scope must pass [`DataService::authorize`].
    async fn handle_call(
        &self,
        port: &DataService,
        from: &Peer,
        kind: u8,
        body: &Bytes,
    ) -> Result<Bytes, ServiceError>;
}

/// Handles the kinds of data port stream that modules outside `replication` define.
#[async_trait]
pub trait StreamHandler: Send + Sync + 'static {
    /// Serves a worker's stream until it ends. A request about a scope must pass [`DataService::authorize`].
    async fn handle_stream(&self, port: &DataService, from: &Peer, kind: u8, duplex: Duplex);
}

pub struct DataService {
    sinks: BTreeMap<ScopeId, Sink>,
    session: Arc<SessionState>,
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
    snapshots: OpenSnapshots,
    call_handlers: BTreeMap<u8, Arc<dyn CallHandler>>,
    stream_handlers: BTreeMap<u8, Arc<dyn StreamHandler>>,
    stop: CancellationToken,
}

impl From<SinkError> for ServiceError {
    fn from(error: SinkError) -> Self {
        Self(error.to_string())
    }
}

impl DataService {
    pub fn new(
        sinks: BTreeMap<ScopeId, Sink>,
        session: Arc<SessionState>,
        access: Arc<Access>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let (snapshots, call_handlers, stream_handlers, stop) = Default::default();
        Self { sinks, session, access, clock, snapshots, call_handlers, stream_handlers, stop }
    }

    /// Ends long polls and streams when `stop` is cancelled, so that they do not delay shutdown.
    pub fn with_shutdown(self, stop: CancellationToken) -> Self {
        Self { stop, ..self }
    }

    /// Registers a handler for the given call kinds.
    pub fn with_calls(
        mut self,
        kinds: impl IntoIterator<Item = u8>,
        handler: Arc<dyn CallHandler>,
    ) -> Self {
        self.call_handlers.extend(kinds.into_iter().map(|kind| (kind, Arc::clone(&handler))));
        self
    }

    /// Registers a handler for the given stream kinds.
    pub fn with_streams(
        mut self,
        kinds: impl IntoIterator<Item = u8>,
        handler: Arc<dyn StreamHandler>,
    ) -> Self {
        self.stream_handlers.extend(kinds.into_iter().map(|kind| (kind, Arc::clone(&handler))));
        self
    }

    /// Checks that a scope's data may be sent to a peer's region.
    pub fn authorize(&self, from: &Peer, scope: &ScopeId) -> Result<(), ServiceError> {
        self.authorized_sink(from, scope).map(drop)
    }

    fn authorized_sink(&self, from: &Peer, scope: &ScopeId) -> Result<&Sink, ServiceError> {
        let sink = self.sinks.get(scope).ok_or_else(|| format!("no sink of {scope} here"))?;
        let directive = self.session.directive(scope);
        let directive = directive
            .ok_or_else(|| format!("{scope}: the cluster has not sent its members yet"))?;
        let is_member = directive.peers.iter().any(|peer| peer.region.as_str() == from.id.region);
        if !is_member {
            return Err(format!("{scope} is not kept in {}", from.id.region).into());
        }
        self.access.check_residency(scope, &from.id.region).map_err(|denied| denied.to_string())?;
        Ok(sink)
    }

    async fn fetch(&self, from: &Peer, body: &Bytes) -> Result<Bytes, ServiceError> {
        let FetchRequest { scope, after, wait_ms } = protocol::decode_request(body)?;
        let sink = self.authorized_sink(from, &scope)?;
        if from.id.region != sink.region().as_str() {
            sink.record_peer_position(after);
        }
        let mut changes = sink.watch();
        let ready = changes.wait_for(|view| view.end.seq > after.seq);
        let wait = Duration::from_millis(wait_ms.min(WAIT_MS_MAX));
        // On timeout, respond without records: the requester still learns this sink's position.
        let _ = self.stop.run_until_cancelled(tokio::time::timeout(wait, ready)).await;
        match self.respond_with_records(sink, after).await {
            Err(SinkError::Chain(ChainError::Diverged { .. })) => {
                Ok(protocol::encode_response(&SinkHead { differs: true, ..self.head(sink) }, &[]))
            }
            response => Ok(response?),
        }
    }

    async fn respond_with_records(&self, sink: &Sink, after: Position) -> Result<Bytes, SinkError> {
        let (records, oldest) = match sink.read(after, RESPONSE_BYTES_MAX).await {
            Err(SinkError::TooOld { oldest }) => (Vec::new(), Some(oldest)),
            read => (read?.unwrap_or_default(), None),
        };
        Ok(protocol::encode_response(&SinkHead { oldest, ..self.head(sink) }, &records))
    }

    fn head(&self, sink: &Sink) -> SinkHead {
        let view = sink.view();
        SinkHead {
            region: sink.region().clone(),
            end: view.end,
            rows: view.rows,
            sealed_at: view.last_header.map(|header| header.sealed_at).unwrap_or_default(),
            highest: view.highest_token,
            wall: self.clock.wall(),
            oldest: None,
            differs: false,
        }
    }
}

#[async_trait]
impl PeerHandler for DataService {
    async fn call(&self, from: &Peer, kind: u8, body: Bytes) -> Result<Bytes, ServiceError> {
        if from.id.class != IdentityClass::Worker {
            return Err(format!("{} is not a worker", from.id).into());
        }
        match kind {
            PING => Ok(body),
            POSITION => {
                let PositionRequest { scope } = protocol::decode_request(&body)?;
                let sink = self.authorized_sink(from, &scope)?;
                Ok(protocol::encode_response(&self.head(sink), &[]))
            }
            FETCH => self.fetch(from, &body).await,
            TAIL => {
                let TailRequest { scope, token, after } = protocol::decode_request(&body)?;
                let sink = self.authorized_sink(from, &scope)?;
                match sink.view().sealed {
                    Some(sealed) if sealed.token == token => {
                        Ok(self.respond_with_records(sink, after).await?)
                    }
                    _ => Err(format!("{scope} is not sealed under {token} here").into()),
                }
            }
            FORKS => {
                let ForksRequest { scope, skip } = protocol::decode_request(&body)?;
                let sink = self.authorized_sink(from, &scope)?;
                let mut size = 0;
                let fits = |record: &Bytes| {
                    size += record.len();
                    size <= RESPONSE_BYTES_MAX || size == record.len()
                };
                let all = sink.fork_records().await.into_iter().skip(skip);
                let records: Vec<Bytes> = all.take_while(fits).collect();
                Ok(protocol::encode_response(&self.head(sink), &records))
            }
            ROWS => {
                let RowsRequest { scope, copy } = protocol::decode_request(&body)?;
                let sink = self.authorized_sink(from, &scope)?;
                let now = self.clock.boot();
                let (head, copy, rows) = self.snapshots.page(sink, copy, now).await?;
                Ok(protocol::encode_page(&self.head(sink), &head, &copy.last_header, rows))
            }
            other => match self.call_handlers.get(&other) {
                Some(handler) => handler.handle_call(self, from, kind, &body).await,
                None => Err(format!("no call {other} on the data port").into()),
            },
        }
    }

    async fn stream(&self, from: &Peer, kind: u8, duplex: Duplex) {
        if from.id.class != IdentityClass::Worker {
            return;
        }
        if let Some(handler) = self.stream_handlers.get(&kind) {
            self.stop.run_until_cancelled(handler.handle_stream(self, from, kind, duplex)).await;
        }
    }
}
