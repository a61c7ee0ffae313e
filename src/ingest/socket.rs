//! A WebSocket connection to a venue, together with its in-flight REST requests.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::ready;
use std::time::Duration;

use cryptorun_platform::clock::Clock;
use cryptorun_platform::dial::{ByteStream, Dial, Endpoint, USER_AGENT, UrlError};
use cryptorun_platform::web::Web;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, SinkExt, StreamExt};
use hyper::header::{self, HeaderValue};
use tokio::task::coop::{has_budget_remaining, poll_proceed};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::intake::{EndReason, Fetch, FetchKind, Intake, IntakeAction, Now};
use super::overload::{Overload, OverloadWatch};
use super::pace::Budget;
use super::rest::{RestClient, RestError, RestResponse, region_note, requested_pause};
use super::settings::VenueSettings;

/// The maximum size of a WebSocket message. The largest in practice is Coinbase's snapshot of BTC-USD, about 5 MB.
const MESSAGE_MAX: usize = 64 << 20;

/// The read buffer size: enough for a busy venue between two reads, but small because it is zeroed for each read.
const READ_BYTES: usize = 8 << 10;

/// The timeout for TCP, TLS and the WebSocket handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that accepts no write for this long is considered dead.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the connection's timeouts are checked. A timeout can therefore fire up to this much too late.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum CloseReason {
    #[error("stopping")]
    Stopped,
    #[error(transparent)]
    Broken(#[from] EndReason),
    #[error("the venue closed the connection")]
    Closed,
    #[error("the venue does not accept writes")]
    Blocked,
    #[error("the connection failed")]
    Failed(#[from] Box<Error>),
    #[error("the venue refused the connection with HTTP status {status}{}", region_note(*status))]
    Refused { status: u16, retry_after: Option<Duration> },
    #[error("cannot connect")]
    Unreachable(#[source] std::io::Error),
    #[error("cannot connect within {} s", CONNECT_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the connection timed out")]
    ReplacementTimedOut,
}

/// The resources that all connections to one venue share, including the rate limits per IP address.
#[derive(Clone)]
pub struct Connector {
    pub clock: Arc<dyn Clock>,
    pub dial: Arc<dyn Dial>,
    pub rest: Arc<RestClient>,
    pub connect_budget: Arc<Mutex<Budget>>,
    pub overload: Overload,
}

impl Connector {
    pub fn new(
        clock: Arc<dyn Clock>,
        dial: Arc<dyn Dial>,
        web: Arc<dyn Web>,
        settings: &VenueSettings,
    ) -> Result<Self, UrlError> {
        let (venue, share) =
            (settings.adapter().capabilities(), settings.processes_sharing_ip.max(1));
        let rest =
            RestClient::new(clock.clone(), web, &settings.rest_url, venue.rest.shared_by(share))?;
        let connect_budget = Budget::new(venue.connect_every * share, venue.connect_burst / share);
        Ok(Self {
            clock,
            dial,
            rest: Arc::new(rest),
            connect_budget: Arc::new(connect_budget.into()),
            overload: Overload::default(),
        })
    }

    pub fn now(&self) -> Now {
        Now { boot: self.clock.boot(), wall: self.clock.wall() }
    }

    /// Waits until the venue's limit allows a connection attempt, and counts one.
    ///
    /// Attempts are not reserved ahead: after a backoff or a stall of the process, they would all be due together.
    pub async fn admit_attempt(&self) {
        let try_take = || {
            let mut budget = self.connect_budget.lock().unwrap_or_else(PoisonError::into_inner);
            budget.try_take(self.clock.boot())
        };
        while let Err(wait) = try_take() {
            sleep(wait).await;
        }
    }
}

/// A venue's WebSocket URL with its parsed endpoint.
#[derive(Clone)]
pub struct VenueAddress {
    url: String,
    endpoint: Endpoint,
}

impl VenueAddress {
    pub fn of(url: &str) -> Result<Self, UrlError> {
        Ok(Self { endpoint: Endpoint::of(url)?, url: url.to_owned() })
    }
}

pub struct Socket {
    stream: WebSocketStream<Box<dyn ByteStream>>,
    ticks: Interval,
    pub(crate) overload: OverloadWatch,
    rest: Arc<RestClient>,
    pending_fetches: FuturesUnordered<BoxFuture<'static, (Fetch, Option<RestResponse>)>>,
}

/// An input for the connection's state machine ([`Intake`]): a timer tick, a REST response or a WebSocket message.
pub enum SocketEvent {
    Tick,
    Fetched(Fetch, Option<RestResponse>),
    Message(Message),
}

impl SocketEvent {
    pub fn dispatch(self, intake: &mut Intake, now: Now, actions: &mut Vec<IntakeAction>) {
        match self {
            Self::Tick => intake.tick(now, actions),
            Self::Fetched(fetch, response) => {
                intake.on_rest_response(now, &fetch, response.as_ref(), actions)
            }
            Self::Message(Message::Text(text)) => intake.on_frame(now, text.as_bytes(), actions),
            Self::Message(Message::Binary(bytes)) => intake.on_frame(now, &bytes, actions),
            Self::Message(_) => intake.message_received(now),
        }
    }
}

impl Socket {
    pub async fn connect(connector: &Connector, to: &VenueAddress) -> Result<Self, CloseReason> {
        let connected = async {
            let wire = connector.dial.dial(&to.endpoint).await.map_err(CloseReason::Unreachable)?;
            let mut request = to.url.as_str().into_client_request().map_err(Box::new)?;
            request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
            let config = WebSocketConfig::default()
                .read_buffer_size(READ_BYTES)
                .max_message_size(Some(MESSAGE_MAX))
                .max_frame_size(Some(MESSAGE_MAX));
            let config = Some(config);
            let connected = tokio_tungstenite::client_async_with_config(request, wire, config);
            match connected.await {
                Ok((stream, _response)) => Ok(stream),
                Err(Error::Http(response)) => {
                    let (status, now) = (response.status(), connector.clock.wall());
                    let retry_after = requested_pause(status, response.headers(), now);
                    Err(CloseReason::Refused { status: status.as_u16(), retry_after })
                }
                Err(error) => Err(Box::new(error).into()),
            }
        };
        let stream =
            timeout(CONNECT_TIMEOUT, connected).await.unwrap_or(Err(CloseReason::TimedOut))?;
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let pending_fetches = FuturesUnordered::new();
        let overload = OverloadWatch::new(connector.overload.clone());
        Ok(Self { stream, ticks, overload, rest: Arc::clone(&connector.rest), pending_fetches })
    }

    /// Returns the next tick, REST response or message. This is cancel safe. A ping is answered during the next read.
    pub async fn next(&mut self) -> Result<SocketEvent, CloseReason> {
        let message = poll_fn(|context| {
            // A turn is limited in messages, and not only in reads. Otherwise many busy connections would delay each
            // other's ticks by seconds, and with them the detection of the overload.
            let turn = ready!(poll_proceed(context));
            let next = self.stream.poll_next_unpin(context);
            if next.is_ready() {
                turn.made_progress();
            } else if has_budget_remaining() {
                // A read is also pending if the task has only used up its turn.
                self.overload.on_drained();
            }
            next
        });
        // Ticks and REST responses are rare, so they cannot starve the socket, which is polled last.
        tokio::select! {
            biased;
            _ = self.ticks.tick() => Ok(SocketEvent::Tick),
            Some((fetch, body)) = self.pending_fetches.next() => Ok(SocketEvent::Fetched(fetch, body)),
            message = message => match message {
                Some(Ok(Message::Close(_))) | None => Err(CloseReason::Closed),
                Some(Ok(message)) => Ok(SocketEvent::Message(message)),
                Some(Err(error)) => Err(Box::new(error).into()),
            },
        }
    }

    pub async fn send(&mut self, text: String) -> Result<(), CloseReason> {
        match timeout(SEND_TIMEOUT, self.stream.send(Message::text(text))).await {
            Ok(sent) => Ok(sent.map_err(Box::new)?),
            Err(_) => Err(CloseReason::Blocked),
        }
    }

    /// Starts a REST request. [`Socket::next`] returns its response.
    pub fn start_fetch(&self, fetch: Fetch) {
        let rest = Arc::clone(&self.rest);
        let pending = async move {
            let response = match fetch.kind {
                FetchKind::Instrument => rest.cached_listing(&fetch.path).await,
                FetchKind::Tickers => rest.latest_tickers(&fetch.path).await,
                _ => rest.get(fetch.priority, fetch.symbol.as_str(), &fetch.path).await,
            };
            match &response {
                // `RestClient` has already logged the rate-limit pause.
                Ok(_) | Err(RestError::RateLimited { .. }) => {}
                Err(error) => {
                    tracing::warn!(symbol = fetch.symbol.as_str(), %error, "REST request failed");
                }
            }
            (fetch, response.ok())
        };
        self.pending_fetches.push(pending.boxed());
    }

    /// Sends a close frame on a best-effort basis.
    pub async fn close(mut self) {
        let _ = timeout(TICK_INTERVAL, self.stream.close(None)).await;
    }
}
