//! The follower: fetches records from other regions' sinks and applies them in order.
//!
//! It fetches from the primary's region, and from any other member if that does not respond, so a cut link does not
//! stop replication. Each fetch is a long poll, so a new batch arrives in half a round trip. The sink checks every
//! record against the epochs that the cluster committed, regardless of which region sent it.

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

/// Long-poll durations: for the primary, and for other regions, which may have nothing newer.
const WAIT_PRIMARY: Duration = Duration::from_millis(2_000);
const WAIT_OTHER: Duration = Duration::from_millis(300);
/// Time allowed for a response beyond the long poll: two intercontinental round trips.
const ANSWER_WITHIN: Duration = Duration::from_millis(800);
/// How long a source is avoided after a timeout, and after another error or a rejected record.
const AVOID_SILENT: Duration = Duration::from_secs(5);
const AVOID_REFUSING: Duration = Duration::from_millis(500);
/// Allows for several megabytes over an intercontinental link.
const PAGE_WITHIN: Duration = Duration::from_secs(10);
/// Delay when no source is available.
const IDLE_FOR: Duration = Duration::from_millis(100);

/// The result of one replication request.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Records were applied. `crosses_epoch` is set if one is a barrier or an epoch start, or if a row copy completed.
    Applied { count: usize, turning: bool },
    /// A row copy has begun or advanced by a page, because the needed records were deleted.
    Copied,
    /// The source had no new records.
    Level,
    /// A record's token is not yet known to be granted; the caller should query the cluster.
    NotGranted,
    /// The sink is sealed under a token that is not granted yet, and accepts no records until it is.
    Sealed,
    /// The request failed, or the sink rejected the records.
    Failed(String),
    /// The two hash chains conflict at this sequence number.
    Diverged(u64),
}

/// Copies the files that a tier's records refer to, which are stored outside the log.
#[async_trait]
pub trait Blobs: Send + Sync {
    /// Copies from region `from` the files that `records` refer to and this region lacks.
    async fn copy(&self, records: &[Bytes], from: &RegionName) -> Result<(), String>;
}

/// Fetches and applies the records after the end of a sink's chain.
pub struct Follower {
    sink: Sink,
    regions: Arc<Regions>,
    blobs: Option<Arc<dyn Blobs>>,
    avoid: BTreeMap<RegionName, BootTime>,
    /// The last directive revision seen. A new one clears `avoid`, because a failed source may have become usable.
    rev: u64,
    turn: usize,
    copying: Option<Copying>,
    /// The chain end of the last source that responded.
    pub source_end: Position,
}

/// The progress of a row copy from another region.
#[derive(Clone)]
struct Copying {
    source: RegionName,
    /// The snapshot id and cursor to continue from; `None` before the first page.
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

    /// Sends one request to the best source and applies the response. Safe to cancel while it waits.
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

    /// Fetches and stages one page of rows. After the last page, installs all staged rows together.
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

    /// Fetches the records up to `to` from sealed sinks, and adopts them under the reserved token.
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
        // The probe detects a cut link within a second; a fetch would take three to time out.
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
