//! Prepares a replacement connection before the current one ends.
//!
//! Both connections receive the same data for a while, so the switch loses no trade and leaves no book without a price.

use std::time::Duration;

use tokio::time::timeout;

use super::feed::FeedEvent;
use super::intake::{FetchKind, Intake, IntakeAction};
use super::model::Trade;
use super::socket::{CloseReason, Connector, Socket, VenueAddress};

/// The timeout for preparing a connection. Fetching hundreds of books by REST takes half a minute.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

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
        connector: Connector,
        to: VenueAddress,
        intake: Intake,
    ) -> Result<Self, CloseReason> {
        connector.admit_attempt().await;
        let socket = Socket::connect(&connector, &to).await?;
        let listening = Self { socket, intake, trades: Vec::new() }.listen(&connector);
        timeout(READY_TIMEOUT, listening).await.unwrap_or(Err(CloseReason::ReplacementTimedOut))
    }

    async fn listen(mut self, connector: &Connector) -> Result<Self, CloseReason> {
        let (mut actions, mut subscribed_since) = (Vec::new(), None);
        self.intake.connected(connector.now(), &mut actions);
        loop {
            for action in actions.drain(..) {
                match action {
                    IntakeAction::Emit(FeedEvent::Trade(trade, _)) => self.trades.push(trade),
                    IntakeAction::Send(text) => self.socket.send(text).await?,
                    // Only the connection that is being replaced knows the numbering so far.
                    IntakeAction::Fetch(fetch) if fetch.kind == FetchKind::SeriesStart => {}
                    IntakeAction::Fetch(fetch) => self.socket.start_fetch(fetch),
                    IntakeAction::Reconnect(reason) => return Err(reason.into()),
                    IntakeAction::Emit(_) | IntakeAction::PrepareReplacement => {}
                }
            }
            let now = connector.now().boot;
            subscribed_since =
                self.intake.is_fully_subscribed().then(|| subscribed_since.unwrap_or(now));
            if subscribed_since.is_some_and(|since| now - since >= OVERLAP) {
                return Ok(self);
            }
            self.socket.next().await?.dispatch(&mut self.intake, connector.now(), &mut actions);
        }
    }
}
