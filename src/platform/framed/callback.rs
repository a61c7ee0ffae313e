//! Serves only the peers that hold the key which answers at their address.
//!
//! A certificate names a member, but the CA's holder can issue one for any key. The members' addresses are approved
//! configuration, so the key that this process finds there is the member's.

use super::FramedPeers;
use crate::net::{Duplex, Peer, PeerHandler, ServiceError};
use async_trait::async_trait;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// Longer than any caller waits. A member that cannot be called back must see a lost call, and not a refusal.
const SILENCE: Duration = Duration::from_secs(15);

pub struct CalledBack {
    pub peers: Arc<FramedPeers>,
    pub handler: Arc<dyn PeerHandler>,
}

#[async_trait]
impl PeerHandler for CalledBack {
    async fn call(&self, from: &Peer, kind: u8, body: Bytes) -> Result<Bytes, ServiceError> {
        match self.peers.is_at_its_address(from).await {
            Some(true) => return self.handler.call(from, kind, body).await,
            Some(false) => tokio::time::sleep(SILENCE).await,
            None => {}
        }
        Err(ServiceError(format!("{} is not a member", from.id)))
    }

    async fn stream(&self, from: &Peer, kind: u8, duplex: Duplex) {
        if self.peers.is_at_its_address(from).await == Some(true) {
            self.handler.stream(from, kind, duplex).await;
        }
    }
}
