//! Buffers the health reports that this node could not commit, and sends them to the other nodes once the quorum is
//! back.
//!
//! The other nodes add the reports to their on-disk history, so that `simulate` can show the isolated side's view on
//! every node. No decision depends on these reports. Only the newest [`MAX_BUFFERED`] are kept, and after a restart
//! they exist only in this node's own history.

use crate::history::OwnReport;
use crate::peer_rpc::{self, PeerReply, PeerRequest};
use crate::service::Service;
use futures_util::future::join_all;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The maximum number of health reports buffered for each node: two hours at one report per second.
const MAX_BUFFERED: usize = 7200;
/// The number of health reports sent in one request. Each report is about 1 KB.
const BATCH_SIZE: usize = 100;
/// The timeout for sending one batch. It is short, because sending delays the next probe of the other nodes.
const SEND_TIMEOUT: Duration = Duration::from_millis(900);

/// The uncommitted health reports that each other node has yet to receive, by node id, oldest first.
#[derive(Default)]
pub(super) struct UnsentReports(BTreeMap<u64, VecDeque<OwnReport>>);

impl UnsentReports {
    /// Buffers an uncommitted report for each of the other nodes.
    pub fn buffer(&mut self, others: impl Iterator<Item = u64>, report: &OwnReport) {
        for node in others {
            let waiting = self.0.entry(node).or_default();
            if waiting.len() == MAX_BUFFERED {
                waiting.pop_front();
            }
            waiting.push_back(report.clone());
        }
    }

    /// Sends the next batch to each responding node. An unacknowledged batch is sent again by the next call.
    pub async fn send(&mut self, service: &Service, is_responding: impl Fn(u64) -> bool) {
        let reached = self.0.iter_mut().filter(|(node, _)| is_responding(**node));
        join_all(reached.map(async |(node, waiting)| {
            let next: Vec<OwnReport> = waiting.iter().take(BATCH_SIZE).cloned().collect();
            let count = next.len();
            let answer =
                peer_rpc::ask(service.log(), *node, &PeerRequest::Late(next), SEND_TIMEOUT).await;
            if matches!(answer, Ok(PeerReply::Kept)) {
                waiting.drain(..count);
            }
        }))
        .await;
        self.0.retain(|_, waiting| !waiting.is_empty());
    }
}
