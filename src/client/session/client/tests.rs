use super::*;
use crate::session::control::{CallFailed, Control};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::model::command::Extended;
use cryptorun_core::model::config::Limits;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::{LogTime, WallTime};
use cryptorun_platform::clock::{Clock, ManualClock};
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::https::Events;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::spawn::TokioSpawn;
use std::collections::VecDeque;

const TOKEN: Token = Token { incarnation: 0, epoch: 4 };

fn worker() -> Participant {
    Participant::Worker { addresses: WorkerAddresses::default(), instance: 0 }
}

fn warm() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

/// A scripted endpoint's reaction to one call.
#[derive(Clone, Copy, Debug)]
enum Act {
    /// Extends the lease, after advancing the clock by this many milliseconds.
    Grant(u64),
    /// Responds with the sequence number of another renewal.
    Other(u64),
    /// Responds with a refusal from the state machine.
    Refuse,
    /// Fails without a response, after advancing the clock by this many milliseconds.
    Silence(u64),
    /// Extends the lease after sleeping for this many milliseconds, during which other endpoints are tried.
    Wait(u64),
    /// Never responds.
    Hang,
}

/// A mock cluster that responds to renewals from a script. Opening and ending a session always succeeds.
struct Script {
    clock: Arc<ManualClock>,
    acts: Mutex<VecDeque<Act>>,
    calls: Mutex<Vec<(usize, String)>>,
}

impl Script {
    fn calls(&self, part: &str) -> usize {
        self.calls.lock().unwrap().iter().filter(|(_, call)| call.contains(part)).count()
    }
}

#[async_trait]
impl Control for Script {
    fn endpoints(&self) -> usize {
        3
    }

    async fn send(
        &self,
        endpoint: usize,
        call: Call,
        _timeout: Duration,
    ) -> Result<(u16, Bytes), CallFailed> {
        let name = format!("{} {}", call.method, call.path);
        self.calls.lock().unwrap().push((endpoint, name));
        let renewed = |session: SessionKey, seq, extended| Renewed {
            cluster: ClusterId(1),
            session,
            seq,
            now: LogTime(0),
            extended,
            withheld: Vec::new(),
        };
        let json = |value: &dyn erased::Json| Ok((200, value.bytes()));
        if call.method == hyper::Method::DELETE {
            return json(&serde_json::json!({}));
        }
        if call.path == "/v1/sessions" {
            let request: OpenSessionRequest = serde_json::from_slice(&call.body).unwrap();
            let boot = u64::from_str_radix(&request.boot, 16).unwrap();
            let session = SessionKey { worker: "w".into(), boot };
            return json(&SessionOpened {
                assignment: None,
                renewed: renewed(session, 0, Vec::new()),
                timing: Timing::of(Profile::Wan),
                limits: Limits::default(),
                directives: Vec::new(),
                people: Some(PeopleTable { version: 4, ..PeopleTable::default() }),
            });
        }
        let act = self.acts.lock().unwrap().pop_front();
        let Some(act) = act else {
            return std::future::pending().await; // The script has ended.
        };
        if call.path.ends_with("/handover") {
            let problem = Problem { status: 409, detail: "no".into(), ..Problem::default() };
            return Ok((409, problem.bytes()));
        }
        let session = call.path.split('/').nth(3).unwrap().parse().unwrap();
        let request: RenewRequest = serde_json::from_slice(&call.body).unwrap();
        let lease = Extended { scope: warm(), token: TOKEN, start: Position::START };
        let (after, seq) = match act {
            Act::Wait(span) => {
                tokio::time::sleep(Duration::from_millis(span)).await;
                (0, request.seq)
            }
            Act::Hang => return std::future::pending().await,
            Act::Grant(after) => (after, request.seq),
            Act::Other(after) => (after, request.seq + 7),
            Act::Refuse => return Ok((409, Problem::default().bytes())),
            Act::Silence(span) => {
                self.clock.advance(Duration::from_millis(span));
                return Err(CallFailed { sent: true, what: "no answer".into() });
            }
        };
        self.clock.advance(Duration::from_millis(after));
        json(&RenewAnswer {
            assignment: None,
            index: 1,
            wall: WallTime(0),
            renewed: renewed(session, seq, vec![lease]),
            directed: None,
            directives: Vec::new(),
            people: None,
        })
    }

    async fn directives(&self, _endpoint: usize, _session: &str) -> Option<Events> {
        None
    }
}

/// JSON serialization behind a trait object, so that one closure can encode every response type.
mod erased {
    pub trait Json {
        fn bytes(&self) -> bytes::Bytes;
    }

    impl<T: serde::Serialize> Json for T {
        fn bytes(&self) -> bytes::Bytes {
            serde_json::to_vec(self).unwrap().into()
        }
    }
}

use erased::Json as _;

struct Nothing;

#[async_trait]
impl Reporter for Nothing {
    async fn report(&self) -> WorkerReport {
        WorkerReport::default()
    }
}

struct Kept {
    script: Arc<Script>,
    state: Arc<SessionState>,
    client: Arc<SessionClient>,
    stop: CancellationToken,
}

/// Runs a session client until the script has ended.
async fn keep(acts: impl IntoIterator<Item = Act>) -> Kept {
    let clock = Arc::new(ManualClock::new(WallTime(0)));
    let platform = Platform {
        clock: clock.clone(),
        random: Arc::new(SeededRandom::new(3)),
        spawn: Arc::new(TokioSpawn),
        disk: Arc::new(SimDisk::new()),
    };
    let script = Arc::new(Script {
        clock: clock.clone(),
        acts: Mutex::new(acts.into_iter().collect()),
        calls: Mutex::default(),
    });
    let state = SessionState::new(clock);
    let client = SessionClient::new(
        platform,
        Caller::new(script.clone()),
        state.clone(),
        Arc::new(Nothing),
        worker(),
    );
    let stop = CancellationToken::new();
    tokio::spawn(client.clone().run(stop.clone()));
    let kept = Kept { script, state, client, stop };
    kept.play_out().await;
    kept
}

impl Kept {
    async fn play_out(&self) {
        while !self.script.acts.lock().unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    /// Returns the time left on the lease, in milliseconds.
    fn left(&self) -> Option<u64> {
        let held = self.state.holds(&warm())?;
        Some((held.deadline - self.script.clock.boot().0) / 1_000_000)
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_elsewhere_counts_from_the_first_attempt() {
    let kept = keep([Act::Silence(3_000), Act::Silence(1_000), Act::Grant(500)]).await;
    // A 10 s TTL minus 1 % rate error and a 500 ms guard leaves 9.4 s from the first attempt, 4.5 s ago.
    assert_eq!(kept.left(), Some(9_400 - 4_500));
    let endpoints: Vec<usize> = {
        let calls = kept.script.calls.lock().unwrap();
        calls.iter().filter(|(_, c)| c.contains("renew")).map(|(e, _)| *e).take(3).collect()
    };
    assert_eq!(endpoints, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_was_not_answered_in_time_still_counts() {
    // The timeout is 1 s. The first attempt waits in a node for a leader, and the others get no response.
    let kept = keep([Act::Wait(2_500), Act::Hang, Act::Hang]).await;
    assert_eq!(kept.left(), None);
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert_eq!(kept.left(), Some(9_400));
    assert_eq!(kept.script.calls("DELETE"), 0);
}

#[tokio::test(start_paused = true)]
async fn no_more_attempts_are_under_way_than_there_are_endpoints() {
    let kept = keep([Act::Hang, Act::Hang, Act::Hang]).await;
    tokio::time::sleep(Duration::from_millis(2_900)).await;
    assert_eq!(kept.script.calls("renew"), 3, "each is given as long as three attempts take");
}

#[tokio::test(start_paused = true)]
async fn an_answer_for_another_renewal_does_not_count() {
    let kept = keep([Act::Other(0)]).await;
    assert_eq!(kept.left(), None);
}

#[tokio::test(start_paused = true)]
async fn past_the_deadline_the_session_is_ended_and_another_opened() {
    let kept = keep([Act::Grant(0), Act::Silence(9_399)]).await;
    assert_eq!(kept.left(), Some(1));
    kept.script.clock.advance(Duration::from_millis(1));
    assert_eq!(kept.left(), None, "not a millisecond longer");
    kept.script.acts.lock().unwrap().push_back(Act::Silence(0));
    let kept = keep([Act::Grant(0), Act::Silence(9_400), Act::Grant(0)]).await;
    assert_eq!(kept.script.calls("DELETE"), 1);
    assert_eq!(kept.script.calls("POST /v1/sessions/"), 3);
    assert_eq!(kept.left(), Some(9_400), "granted to the new session");
}

#[tokio::test(start_paused = true)]
async fn a_refused_renewal_ends_everything_held() {
    let kept = keep([Act::Grant(0), Act::Refuse]).await;
    assert_eq!(kept.left(), None);
    assert_eq!(kept.script.calls("DELETE"), 0, "the cluster has already ended the session");
}

#[tokio::test(start_paused = true)]
async fn a_refused_hand_over_gives_the_lease_back_by_a_later_renewal_only() {
    let kept = keep([Act::Grant(0)]).await;
    kept.script.acts.lock().unwrap().push_back(Act::Refuse);
    let given = kept.client.hand_over(&warm(), PromotionId(1), TOKEN, Position::START).await;
    assert_eq!(given, ReleaseOutcome::Refused("no".into()));
    assert_eq!(kept.left(), None, "only a renewal lists it again");
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_runs_off_holds_nothing_and_keeps_no_session() {
    let kept = keep([Act::Grant(0)]).await;
    assert!(kept.left().is_some());
    kept.state.suspend(Some("the boot clock runs off".into()));
    assert_eq!(kept.left(), None);
    kept.play_out().await;
    assert_eq!(
        kept.script.calls("DELETE"),
        1,
        "the session's leases are freed for a worker with a correct clock"
    );
    let opened = kept.script.calls("POST /v1/sessions");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(kept.script.calls("POST /v1/sessions"), opened, "no new session is opened");

    kept.script.acts.lock().unwrap().push_back(Act::Grant(0));
    kept.state.suspend(None);
    assert_eq!(kept.left(), None, "leases measured with the wrong clock stay dropped");
    kept.play_out().await;
    assert_eq!(kept.left(), Some(9_400), "granted to a new session");
}

#[tokio::test(start_paused = true)]
async fn what_a_session_told_of_the_people_is_not_told_again_with_each_renewal() {
    let kept = keep([Act::Grant(0)]).await;
    assert_eq!(kept.state.people().unwrap().table.version, 4);
    assert!(kept.script.calls("renew?people=4") > 0, "{:?}", kept.script.calls.lock().unwrap());
}

/// A mock cluster of two unreachable nodes.
struct Nobody;

#[async_trait]
impl Control for Nobody {
    fn endpoints(&self) -> usize {
        2
    }

    async fn send(&self, n: usize, _: Call, _: Duration) -> Result<(u16, Bytes), CallFailed> {
        Err(CallFailed { sent: false, what: format!("node-{n}:7400 was not asked") })
    }

    async fn directives(&self, _endpoint: usize, _session: &str) -> Option<Events> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn while_no_session_opens_it_is_known_why() {
    let clock = Arc::new(ManualClock::new(WallTime(0)));
    let platform = Platform {
        clock: clock.clone(),
        random: Arc::new(SeededRandom::new(3)),
        spawn: Arc::new(TokioSpawn),
        disk: Arc::new(SimDisk::new()),
    };
    let (state, stop) = (SessionState::new(clock), CancellationToken::new());
    let caller = Caller::new(Arc::new(Nobody));
    let client = SessionClient::new(platform, caller, state.clone(), Arc::new(Nothing), worker());
    tokio::spawn(client.run(stop.clone()));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let why = "node-0:7400 was not asked; node-1:7400 was not asked";
    assert_eq!(state.trouble().as_deref(), Some(why));
    stop.cancel();
}
