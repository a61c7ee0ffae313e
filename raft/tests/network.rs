use super::*;
use crate::log_store::tests::{blank_entry, id};
use async_trait::async_trait;
use std::sync::Mutex;
use tokio::sync::mpsc;

/// A transport with a single stream, whose remote end is held by the test.
#[derive(Clone)]
struct OnePeer(Arc<Mutex<Option<Duplex>>>);

#[async_trait]
impl Peers for OnePeer {
    async fn call(&self, _: u64, _: u8, _: Bytes, _: Duration) -> Result<Bytes, CallError> {
        Err(CallError::Unreachable)
    }

    async fn stream(&self, _: u64, _: u8) -> Result<Duplex, CallError> {
        self.0.lock().expect("the lock is not poisoned").take().ok_or(CallError::Unreachable)
    }
}

/// Returns an append request with the entries after `prev` up to `last`, and this commit index.
fn append(prev: u64, last: u64, committed: u64) -> AppendRequest {
    let vote = Vote::new_committed(1, 1);
    let entries = (prev + 1..=last).map(|index| blank_entry(1, index)).collect();
    AppendRequest {
        vote,
        prev_log_id: Some(id(1, prev)),
        entries,
        leader_commit: Some(id(1, committed)),
    }
}

/// An append pipeline driven by the test: its input, the peer's end of the stream, and its responses.
struct TestPipeline {
    input: mpsc::UnboundedSender<AppendRequest>,
    peer: Duplex,
    responses: BoxStream<'static, Rpc<AppendReply>>,
}

async fn start_pipeline() -> TestPipeline {
    let (ours, peer) = Duplex::pair(8);
    let peers = Arc::new(OnePeer(Arc::new(Mutex::new(Some(ours)))));
    let (input, requests) = mpsc::unbounded_channel();
    let requests = Box::pin(futures_util::stream::unfold(requests, |mut requests| async move {
        requests.recv().await.map(|request| (request, requests))
    }));
    let pipeline = AppendPipeline::new(requests, peers, 2, Duration::from_secs(1));
    let responses = Box::pin(pipeline.into_responses());
    TestPipeline { input, peer, responses }
}

impl TestPipeline {
    /// Runs the pipeline for `within`, and returns the requests that it sent as (entry count, commit index).
    async fn sent_requests(&mut self, within: Duration) -> Vec<(usize, u64)> {
        let mut left = Vec::new();
        let read = async {
            loop {
                tokio::select! {
                    biased;
                    answer = self.responses.next() => panic!("answered {answer:?}"),
                    message = self.peer.rx.recv() => {
                        let message = message.expect("the pipeline is open");
                        let request = rpc::decode_append(&message).expect("an append");
                        let committed = request.leader_commit.expect("always given");
                        left.push((request.entries.len(), committed.index));
                    }
                }
            }
        };
        let ended: Result<(), _> = tokio::time::timeout(within, read).await;
        assert!(ended.is_err());
        left
    }
}

#[tokio::test(start_paused = true)]
async fn commit_index_is_sent_with_the_next_entries() {
    let mut pipeline = start_pipeline().await;
    pipeline.input.send(append(4, 5, 4)).expect("taken");
    pipeline.input.send(append(5, 5, 5)).expect("taken");
    assert_eq!(pipeline.sent_requests(Duration::ZERO).await, [(1, 4)]);
    pipeline.input.send(append(5, 7, 5)).expect("taken");
    assert_eq!(pipeline.sent_requests(COMMIT_INDEX_DELAY * 3).await, [(2, 5)]);
}

#[tokio::test(start_paused = true)]
async fn lone_commit_index_is_sent_after_the_delay() {
    let mut pipeline = start_pipeline().await;
    pipeline.input.send(append(5, 5, 5)).expect("taken");
    assert_eq!(pipeline.sent_requests(Duration::ZERO).await, []);
    tokio::time::advance(COMMIT_INDEX_DELAY / 2).await;
    // A later request does not extend the deadline.
    pipeline.input.send(append(5, 5, 6)).expect("taken");
    assert_eq!(pipeline.sent_requests(COMMIT_INDEX_DELAY).await, [(0, 6)]);
}

#[tokio::test(start_paused = true)]
async fn last_request_of_a_stream_is_not_deferred() {
    let TestPipeline { input, mut peer, mut responses } = start_pipeline().await;
    input.send(append(5, 5, 5)).expect("taken");
    drop(input);
    let begun = Instant::now();
    let answer = async {
        peer.rx.recv().await.expect("the request was sent");
        let matched: AppendReply = Ok(Some(id(1, 5)));
        let bytes = rpc::encode_append_reply(&matched).expect("it encodes");
        peer.tx.send(bytes.into()).await.expect("taken");
    };
    let (answered, ()) = tokio::join!(responses.next(), answer);
    assert!(matches!(answered, Some(Ok(Ok(Some(last)))) if last == id(1, 5)));
    assert_eq!(begun.elapsed(), Duration::ZERO);
    assert!(responses.next().await.is_none());
}
