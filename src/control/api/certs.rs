//! Operations that list the nodes' certificates and trusted CAs.

use super::Api;
use crate::peer_rpc::{self, PeerReply, PeerRequest};
use crate::problem::ApiError;
use cryptorun_core::wire::{Credentials, NodeCredentials};
use futures_util::future::join_all;
use std::time::Duration;

/// Allows for three intercontinental round trips.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);

impl Api {
    /// Handles `GET /v1/certs`: returns this process's certificates, or an error if it runs without TLS.
    pub fn node_certs(&self) -> Result<Credentials, ApiError> {
        self.own_credentials().ok_or_else(|| ApiError::Conflict {
            why: "this node runs without certificates".to_owned(),
        })
    }

    /// Handles `GET /v1/cluster/certs`: collects the certificates of every member.
    pub async fn certs(&self) -> Result<Vec<NodeCredentials>, ApiError> {
        let members = self.log().members();
        let requests = members.iter().map(|member| self.credentials_of(member.node));
        let answers = join_all(requests).await;
        let certificates = members.into_iter().zip(answers).map(|(member, answer)| {
            let (credentials, cause) = match answer {
                Ok(credentials) => (Some(credentials), None),
                Err(why) => (None, Some(why)),
            };
            NodeCredentials { node: member.node, region: member.at.region, credentials, cause }
        });
        Ok(certificates.collect())
    }

    pub(crate) fn own_credentials(&self) -> Option<Credentials> {
        self.deps().tls.as_ref().map(|tls| tls.credentials())
    }

    async fn credentials_of(&self, node: u64) -> Result<Credentials, String> {
        let without = || "it runs without certificates".to_owned();
        if node == self.log().node() {
            return self.own_credentials().ok_or_else(without);
        }
        match peer_rpc::ask(self.log(), node, &PeerRequest::Credentials, REQUEST_TIMEOUT).await {
            Ok(PeerReply::Credentials(certificates)) => {
                certificates.map(|certificates| *certificates).ok_or_else(without)
            }
            Ok(PeerReply::Failed(failed)) => Err(format!("{failed:?}")),
            Ok(_) => Err("unexpected response".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}
