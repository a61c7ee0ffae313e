//! Prepares a replacement connection before the current one ends.
//!
//! Both connections receive the same data for a while, so the switch loses no trade and leaves no book without a price.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::feed::FeedEvent;
use super::intake::{Action, FetchKind, Intake};
use super::model::Trade;
use super::socket::{Address, CloseReason, Connector, Socket};

/// The timeout for preparing a connection. Fetching hundreds of books by REST takes half a minute.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// How long both connections must run in parallel; longer than any message is in flight on the old connection.
const OVERLAP: Duration = Duration::from_secs(5);

pub struct NextConnection {
    pub socket: Socket,
    pub intake: Intake,
    /// The trades received while this connection was being prepared.
    pub trades: Vec<Trade>,
}

impl NextConnection {
    /// Connects, and receives until the connection has been fully subscribed for [`OVERLAP`].
    pub async fn prepare(
        reach: Connector,
        to: Address,
        intake: Intake,
    ) -> Result<Self, CloseReason> {
        sleep(reach.attempt()).await;
        let socket = Socket::connect(&reach, &to).await?;
        let listening = Self { socket, intake, trades: Vec::new() }.listen(&reach);
        timeout(READY_WITHIN, listening).await.unwrap_or(Err(CloseReason::Unready))
    }

    async fn listen(mut self, reach: &Connector) -> Result<Self, CloseReason> {
        let (mut acts, mut whole_since) = (Vec::new(), None);
        self.intake.connected(reach.now(), &mut acts);
        loop {
            for act in acts.drain(..) {
                match act {
                    Action::Emit(FeedEvent::Trade(trade, _)) => self.trades.push(trade),
                    Action::Send(text) => self.socket.send(text).await?,
                    // The current connection repairs trade gaps, because it knows which trades are missing.
                    Action::Fetch(fetch)
                        if matches!(fetch.kind, FetchKind::Trades | FetchKind::SeriesStart) => {}
                    Action::Fetch(fetch) => self.socket.ask(fetch),
                    Action::Reconnect(reason) => return Err(reason.into()),
                    Action::Emit(_) | Action::Replace => {}
                }
            }
            let now = reach.now().boot;
            whole_since = self.intake.is_fully_subscribed().then(|| whole_since.unwrap_or(now));
            if whole_since.is_some_and(|since| now - since >= OVERLAP) {
                return Ok(self);
            }
            self.socket.next().await?.dispatch(&mut self.intake, reach.now(), &mut acts);
        }
    }
}
