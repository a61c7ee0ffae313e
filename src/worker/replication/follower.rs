//! Following: records of other sinks, applied in order.
//!
//! The primary's region is asked first, any other that keeps the scope when it does not answer: a
//! cut link costs a detour, not the copy. Each question waits at the other end for something new,
//! so a batch travels in half a round trip. What arrives is checked by the sink against the epochs
//! that the cluster committed; who it came from does not matter.

use crate::replication::peers::Regions;
use crate::replication::protocol::{
    self, FETCH, FetchRequest, ROWS, RowsRequest, TAIL, TailRequest,
};
use crate::storage::fenced_log::fence::{Sink, SinkError};
use crate::storage::fenced_log::log::ChainError;
use crate::storage::fenced_log::record::{self, Kind};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::controller::directive::Directive;
use cryptorun_core::model::scope::Epoch;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::net::CallError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a question waits at the primary's, and at others that may not be ahead at all.
const WAIT_PRIMARY: Duration = Duration::from_millis(2_000);
const WAIT_OTHER: Duration = Duration::from_millis(300);
/// On top of the wait, before the answer counts as lost: two round trips across an ocean.
const ANSWER_WITHIN: Duration = Duration::from_millis(800);
/// A source that kept silent is left alone this long; one that said no, or what was not ours to
/// take, may be asked again soon.
const AVOID_SILENT: Duration = Duration::from_secs(5);
const AVOID_REFUSING: Duration = Duration::from_millis(500);
/// A page of rows: megabytes across an ocean.
const PAGE_WITHIN: Duration = Duration::from_secs(10);
/// When nobody can be asked.
const IDLE_FOR: Duration = Duration::from_millis(100);

/// What one question brought.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Records were applied; whether one of them ends or begins a token.
    Applied { count: usize, turning: bool },
    /// A page of rows was copied: records that lead to them are gone.
    Copied,
    /// The source had nothing more, or was not ahead.
    Level,
    /// A record's token is not known to be granted yet: ask the cluster.
    NotGranted,
    /// Sealed for a token that is not granted yet: nothing is taken until it is.
    Sealed,
    /// The source did not answer, or what it sent is not ours to take.
    Failed(String),
    /// Histories differ where they must not.
    Diverged(u64),
}

/// Files that a tier's records name, kept beside the log.
#[async_trait]
pub trait Blobs: Send + Sync {
    /// Brings those that these records name and this region lacks; `from` has them.
    async fn copy(&self, records: &[Bytes], from: &RegionName) -> Result<(), String>;
}

/// Asks for and applies what follows.
pub struct Follower {
    sink: Sink,
    regions: Arc<Regions>,
    blobs: Option<Arc<dyn Blobs>>,
    avoid: BTreeMap<RegionName, BootTime>,
    /// What the cluster last said; news may make a bad source a good one.
    rev: u64,
    turn: usize,
    copying: Option<Copying>,
    /// Where the last source stood that answered.
    pub source_end: Position,
}

/// Rows of another region, on their way here.
#[derive(Clone)]
struct Copying {
    source: RegionName,
    /// The copy and the cursor to go on with; none before the first page.
    from: Option<(u64, String)>,
    staged: u64,
}

impl Follower {
    pub fn new(sink: Sink, regions: Arc<Regions>, blobs: Option<Arc<dyn Blobs>>) -> Self {
        let source_end = Position::START;
        let (avoid, copying) = (BTreeMap::new(), None);
        Self { sink, regions, blobs, avoid, rev: 0, turn: 0, copying, source_end }
    }

    async fn copy_blobs(&self, records: &[Bytes], from: &RegionName) -> Result<(), String> {
        match &self.blobs {
            Some(blobs) => blobs.copy(records, from).await,
            None => Ok(()),
        }
    }

    /// One question to the best source. Safe to drop while it waits.
    pub async fn step(&mut self, directive: &Directive, upstream: Option<&RegionName>) -> Step {
        if let Some(copying) = self.copying.clone() {
            return self.copy(directive, copying).await;
        }
        let Some(source) = self.choose(directive, upstream) else {
            tokio::time::sleep(IDLE_FOR).await;
            return Step::Failed("no other region is reachable".into());
        };
        let wait = if Some(&source) == upstream { WAIT_PRIMARY } else { WAIT_OTHER };
        let request = FetchRequest {
            scope: self.sink.scope().clone(),
            after: self.sink.view().end,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(0),
        };
        let (body, within) = (protocol::ask(&request), wait + ANSWER_WITHIN);
        let asked = self.regions.ask(self.sink.scope(), &source, FETCH, body, within).await;
        let silent = matches!(asked, Err(CallError::TimedOut));
        let asked =
            asked.map_err(|error| error.to_string()).and_then(|body| protocol::answered(&body));
        match asked {
            Ok((head, records)) => {
                self.source_end = head.end;
                if let Some(oldest) = head.oldest {
                    let scope = self.sink.scope();
                    tracing::info!(%scope, %source, oldest, "copying rows: the needed records were deleted");
                    self.copying = Some(Copying { source, from: None, staged: 0 });
                    return Step::Copied;
                }
                let step = match self.copy_blobs(&records, &source).await {
                    Ok(()) => self.apply(&directive.epochs, records).await,
                    Err(why) => Step::Failed(why),
                };
                if matches!(step, Step::Failed(_) | Step::Diverged(_)) {
                    self.leave(&source, AVOID_REFUSING);
                }
                step
            }
            Err(why) => {
                self.leave(&source, if silent { AVOID_SILENT } else { AVOID_REFUSING });
                Step::Failed(format!("{source}: {why}"))
            }
        }
    }

    /// Fetches one page; the last one takes effect with all before it.
    async fn copy(&mut self, directive: &Directive, copying: Copying) -> Step {
        let Copying { source, from, staged } = copying;
        let request = RowsRequest { scope: self.sink.scope().clone(), copy: from.clone() };
        let (scope, asked) = (self.sink.scope(), protocol::ask(&request));
        let answer = self.regions.ask(scope, &source, ROWS, asked, PAGE_WITHIN).await;
        let page = answer.map_err(|error| error.to_string());
        let page = page.and_then(|body| protocol::paged(protocol::answered(&body)?.1));
        let done = async {
            let (head, last, rows) = page?;
            let staged = staged + rows.len() as u64;
            self.sink.stage(rows, from.is_none()).await.map_err(|error| error.to_string())?;
            if let Some(next) = head.next {
                return Ok(Some((head.copy, next, staged)));
            }
            let epochs = directive.epochs.clone();
            let taken = self.sink.take_staged(head.at, last, head.count, epochs).await;
            let scope = self.sink.scope();
            tracing::info!(%scope, %source, rows = staged, at = head.at.seq, "rows copied");
            taken.map(|()| None).map_err(|error| error.to_string())
        };
        match done.await {
            Ok(Some((copy, next, staged))) => {
                self.copying = Some(Copying { source, from: Some((copy, next)), staged });
                Step::Copied
            }
            Ok(None) => {
                self.copying = None;
                Step::Applied { count: 1, turning: true }
            }
            Err(why) => {
                self.copying = None;
                self.leave(&source, AVOID_REFUSING);
                Step::Failed(format!("{source}: {why}"))
            }
        }
    }

    /// Fetches the tail of a sealed sink and takes it over under the reserved token.
    pub async fn tail(
        &mut self,
        token: Token,
        to: Position,
        from: &[RegionName],
    ) -> Result<(), String> {
        let mut last = String::from("no sealed sink has it");
        for source in from {
            while self.sink.view().end.seq < to.seq {
                let after = self.sink.view().end;
                let request = TailRequest { scope: self.sink.scope().clone(), token, after };
                let (asked, within) = (protocol::ask(&request), WAIT_PRIMARY + ANSWER_WITHIN);
                let body = self.regions.ask(self.sink.scope(), source, TAIL, asked, within).await;
                let body = body.map_err(|error| error.to_string());
                let taken = match body.and_then(|body| protocol::answered(&body)) {
                    Ok((_, records)) => match self.copy_blobs(&records, source).await {
                        Ok(()) => {
                            self.sink.adopt(token, to, records).await.map_err(|e| e.to_string())
                        }
                        Err(why) => Err(why),
                    },
                    Err(why) => Err(why),
                };
                match taken {
                    Ok(0) => {
                        last = format!("{source} has nothing after record {}", after.seq);
                        break;
                    }
                    Ok(_) => {}
                    Err(why) => {
                        last = format!("{source}: {why}");
                        break;
                    }
                }
            }
            if self.sink.view().end.seq >= to.seq {
                break;
            }
        }
        match self.sink.view().end {
            end if end == to => Ok(()),
            end if end.seq > to.seq => Err(format!("this sink ends at {end}, beyond {to}")),
            _ => Err(last),
        }
    }

    async fn apply(&self, epochs: &[Epoch], records: Vec<Bytes>) -> Step {
        if records.is_empty() {
            return Step::Level;
        }
        let headers: Vec<_> =
            records.iter().filter_map(|bytes| record::decode_header(bytes).ok()).collect();
        let before = self.sink.view().end.seq;
        match self.sink.follow(records, epochs.to_vec()).await {
            Ok(count) => {
                let end = self.sink.view().end.seq;
                let new = || headers.iter().filter(|h| (before + 1..=end).contains(&h.seq()));
                for token in new().map(|header| header.token) {
                    if let Some(epoch) = epochs.iter().find(|epoch| epoch.token == token) {
                        self.regions.arrived(&epoch.region);
                    }
                }
                let turning = new().any(|h| matches!(h.kind, Kind::Barrier | Kind::EpochStart));
                if count == 0 { Step::Level } else { Step::Applied { count, turning } }
            }
            Err(SinkError::NotGranted { .. }) => Step::NotGranted,
            Err(SinkError::Sealed { .. }) => Step::Sealed,
            Err(SinkError::Chain(ChainError::Diverged { seq })) => Step::Diverged(seq),
            Err(error) => Step::Failed(error.to_string()),
        }
    }

    fn choose(
        &mut self,
        directive: &Directive,
        upstream: Option<&RegionName>,
    ) -> Option<RegionName> {
        let now = self.regions.now();
        if std::mem::replace(&mut self.rev, directive.rev) != directive.rev {
            self.avoid.clear();
        }
        self.avoid.retain(|_, until| *until > now);
        // The probe knows within a second that a link is cut; a question would find out in three.
        let open: Vec<_> = directive
            .peers
            .iter()
            .map(|peer| &peer.region)
            .filter(|region| {
                let (is_avoided, scope) = (self.avoid.contains_key(*region), self.sink.scope());
                !is_avoided && self.regions.reaches(scope, region)
            })
            .collect();
        if let Some(up) = upstream.filter(|up| open.contains(up)) {
            return Some(up.clone());
        }
        self.turn += 1;
        open.get(self.turn % open.len().max(1)).map(|region| (*region).clone())
    }

    fn leave(&mut self, source: &RegionName, span: Duration) {
        self.avoid.insert(source.clone(), self.regions.now() + span);
    }
}
