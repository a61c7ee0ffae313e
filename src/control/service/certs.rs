//! Operations that list the nodes' certificates and trusted CAs.

use super::Service;
use super::nodes::PeerQueryError;
use crate::peer_rpc::{PeerReply, PeerRequest};
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::wire::{Credentials, NodeCredentials};
use futures_util::future::join_all;

impl Service {
    /// Handles `GET /v1/certs`: returns this process's certificates, or an error if it runs without TLS.
    pub fn node_certs(&self) -> ApiResult<Credentials> {
        self.own_credentials()
            .ok_or_else(|| RequestFailure::conflict("this node runs without certificates"))
    }

    /// Handles `GET /v1/cluster/certs`: collects the certificates of every member.
    pub async fn certs(&self) -> ApiResult<Vec<NodeCredentials>> {
        if self.log().is_empty() {
            return Err(RequestFailure::no_local_state());
        }
        let members = self.log().members();
        let requests = members.iter().map(|member| self.credentials_of(member.node));
        let answers = join_all(requests).await;
        let certificates =
            members.into_iter().zip(answers).map(|(member, answer)| NodeCredentials {
                node: member.node,
                region: member.member.region,
                cause: answer.as_ref().err().map(ToString::to_string),
                credentials: answer.ok(),
            });
        Ok(certificates.collect())
    }

    pub(crate) fn own_credentials(&self) -> Option<Credentials> {
        self.deps().tls.as_ref().map(|tls| tls.credentials())
    }

    async fn credentials_of(&self, node: u64) -> Result<Credentials, PeerQueryError> {
        if node == self.log().node() {
            return self.own_credentials().ok_or(PeerQueryError::NoCertificates);
        }
        match self.query_peer(node, &PeerRequest::Credentials).await? {
            PeerReply::Credentials(Some(credentials)) => Ok(*credentials),
            PeerReply::Credentials(None) => Err(PeerQueryError::NoCertificates),
            _ => Err(PeerQueryError::Unexpected),
        }
    }
}
