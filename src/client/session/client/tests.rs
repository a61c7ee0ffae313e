use super::*;
use crate::session::check::{CheckedDirectives, DirectiveCheck};
use crate::session::control::{CallFailed, Control};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::controller::directive::Want;
use cryptorun_core::model::command::Extended;
use cryptorun_core::model::config::Limits;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::{LogTime, WallTime};
use cryptorun_platform::clock::{Clock, ManualClock};
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::https::SseStream;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::spawn::TokioSpawn;
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;

const TOKEN: Token = Token { incarnation: 0, epoch: 4 };

fn warm_scope() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

/// A scripted endpoint's reaction to one call.
#[derive(Clone, Copy, Debug)]
enum Reaction {
    /// Extends the lease, after advancing the clock by this many milliseconds.
    Grant(u64),
    /// Responds with the sequence number of another renewal.
    WrongSeq(u64),
    /// Responds with a refusal from the state machine.
    Refuse,
    /// Fails without a response, after advancing the clock by this many milliseconds.
    Timeout(u64),
    /// Extends the lease after sleeping for this many milliseconds, during which other endpoints are tried.
    DelayedGrant(u64),
    /// Never responds.
    Hang,
}

/// A mock cluster that responds to renewals from a script. Opening and ending a session always succeeds.
struct ScriptedCluster {
    clock: Arc<ManualClock>,
    reactions: Mutex<VecDeque<Reaction>>,
    calls: Mutex<Vec<(usize, String)>>,
}

impl ScriptedCluster {
    fn calls(&self, part: &str) -> usize {
        self.calls.lock().unwrap().iter().filter(|(_, call)| call.contains(part)).count()
    }
}

#[async_trait]
impl Control for ScriptedCluster {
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
        if call.method == hyper::Method::DELETE {
            return json(200, &serde_json::json!({}));
        }
        if call.path == "/v1/sessions" {
            let request: OpenSessionRequest = serde_json::from_slice(&call.body).unwrap();
            let boot = u64::from_str_radix(&request.boot, 16).unwrap();
            let session = SessionKey { worker: "w".into(), boot };
            return json(
                200,
                &SessionOpened {
                    assignment: None,
                    assignment_version: None,
                    renewed: renewed(session, 0, Vec::new()),
                    timing: Timing::of(Profile::Wan),
                    limits: Limits::default(),
                    directives: Vec::new(),
                    people: Some(PeopleTable { version: 4, ..PeopleTable::default() }),
                },
            );
        }
        let reaction = self.reactions.lock().unwrap().pop_front();
        let Some(reaction) = reaction else {
            return std::future::pending().await; // No scripted reactions are left, so never respond.
        };
        if call.path.ends_with("/handover") {
            let problem = Problem { status: 409, detail: "no".into(), ..Problem::default() };
            return json(409, &problem);
        }
        let session = call.path.split('/').nth(3).unwrap().parse().unwrap();
        let request: RenewRequest = serde_json::from_slice(&call.body).unwrap();
        let lease = Extended { scope: warm_scope(), token: TOKEN, start: Position::START };
        let (after, seq) = match reaction {
            Reaction::DelayedGrant(span) => {
                tokio::time::sleep(Duration::from_millis(span)).await;
                (0, request.seq)
            }
            Reaction::Hang => return std::future::pending().await,
            Reaction::Grant(after) => (after, request.seq),
            Reaction::WrongSeq(after) => (after, request.seq + 7),
            Reaction::Refuse => return json(409, &Problem::default()),
            Reaction::Timeout(span) => {
                self.clock.advance(Duration::from_millis(span));
                return Err(CallFailed { sent: true, what: "no answer".into() });
            }
        };
        self.clock.advance(Duration::from_millis(after));
        json(
            200,
            &RenewAnswer {
                assignment: None,
                assignment_version: None,
                index: 1,
                wall: WallTime(0),
                renewed: renewed(session, seq, vec![lease]),
                directed: None,
                directives: Vec::new(),
                people: None,
            },
        )
    }

    async fn directives(&self, _endpoint: usize, _session: &str) -> Option<SseStream> {
        None
    }
}

fn json(status: u16, body: &impl serde::Serialize) -> Result<(u16, Bytes), CallFailed> {
    Ok((status, serde_json::to_vec(body).unwrap().into()))
}

struct EmptyReporter;

#[async_trait]
impl Reporter for EmptyReporter {
    async fn report(&self) -> WorkerReport {
        WorkerReport::default()
    }
}

struct Fixture {
    script: Arc<ScriptedCluster>,
    state: Arc<SessionState>,
    client: Arc<SessionClient>,
    stop: CancellationToken,
}

fn start_client(
    clock: Arc<ManualClock>,
    control: Arc<dyn Control>,
) -> (Arc<SessionState>, Arc<SessionClient>, CancellationToken) {
    start_client_with(SessionState::new(clock.clone()), clock, control)
}

fn start_client_with(
    state: Arc<SessionState>,
    clock: Arc<ManualClock>,
    control: Arc<dyn Control>,
) -> (Arc<SessionState>, Arc<SessionClient>, CancellationToken) {
    let stop = CancellationToken::new();
    let (random, disk) = (Arc::new(SeededRandom::new(3)), Arc::new(SimDisk::new()));
    let platform = Platform { clock, random, spawn: Arc::new(TokioSpawn), disk };
    let worker = Participant::Worker { addresses: WorkerAddresses::default(), instance: 0 };
    let (caller, reporter) = (Caller::new(control), Arc::new(EmptyReporter));
    let client = SessionClient::new(platform, caller, state.clone(), reporter, worker);
    tokio::spawn(client.clone().run(stop.clone()));
    (state, client, stop)
}

/// Runs a session client until the script has ended.
async fn run_script(reactions: impl IntoIterator<Item = Reaction>) -> Fixture {
    let clock = Arc::new(ManualClock::new(WallTime(0)));
    let script = Arc::new(ScriptedCluster {
        clock: clock.clone(),
        reactions: Mutex::new(reactions.into_iter().collect()),
        calls: Mutex::default(),
    });
    let (state, client, stop) = start_client(clock, script.clone());
    let fixture = Fixture { script, state, client, stop };
    fixture.finish_script().await;
    fixture
}

impl Fixture {
    async fn finish_script(&self) {
        while !self.script.reactions.lock().unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    /// Returns the time left on the lease, in milliseconds.
    fn lease_left_ms(&self) -> Option<u64> {
        let held = self.state.holds(&warm_scope())?;
        Some((held.deadline - self.script.clock.boot().0) / 1_000_000)
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[tokio::test(start_paused = true)]
async fn retried_renewal_counts_from_the_first_attempt() {
    let fixture =
        run_script([Reaction::Timeout(3_000), Reaction::Timeout(1_000), Reaction::Grant(500)])
            .await;
    // The lease lasts 9.4 s from the first attempt: a 10 s TTL, minus 1 % for clock rate error and a 500 ms safety
    // margin. That attempt was 4.5 s ago.
    assert_eq!(fixture.lease_left_ms(), Some(9_400 - 4_500));
    let endpoints: Vec<usize> = {
        let calls = fixture.script.calls.lock().unwrap();
        calls.iter().filter(|(_, c)| c.contains("renew")).map(|(e, _)| *e).take(3).collect()
    };
    assert_eq!(endpoints, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn late_response_still_extends_the_lease() {
    // The timeout is 1 s. The first attempt waits in a node for a leader, and the others get no response.
    let fixture = run_script([Reaction::DelayedGrant(2_500), Reaction::Hang, Reaction::Hang]).await;
    assert_eq!(fixture.lease_left_ms(), None);
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert_eq!(fixture.lease_left_ms(), Some(9_400));
    assert_eq!(fixture.script.calls("DELETE"), 0);
}

#[tokio::test(start_paused = true)]
async fn slew_neither_extends_nor_drops_a_lease() {
    let fixture = run_script([Reaction::Grant(0)]).await;
    fixture.script.clock.advance_slewed(Duration::from_secs(6), -83_333);
    assert_eq!(fixture.lease_left_ms(), Some(9_400 - 6_000));
    fixture.script.clock.advance_slewed(Duration::from_secs(3), 100_000);
    assert_eq!(fixture.lease_left_ms(), Some(9_400 - 6_000 - 3_300));
    fixture.script.clock.advance_slewed(Duration::from_millis(100), -83_333);
    assert_eq!(fixture.lease_left_ms(), None);
}

#[test]
fn venues_that_are_ahead_make_data_older_and_future_data_has_no_age() {
    let (clock, hour) = (Arc::new(ManualClock::new(WallTime(7_200_000))), 3_600_000);
    let (state, node) = (SessionState::new(clock.clone()), clock.wall());
    let times = |ahead: &[u64]| {
        state.set_venue_clocks(ahead.iter().map(|ms| (node + Millis(*ms), clock.boot())).collect());
        state.set_clock_offset(node, Duration::ZERO);
        (state.cluster_time().since(node).0, state.age_of(node).0)
    };
    assert_eq!(times(&[0, hour]), (0, 0), "one venue's clock is wrong");
    assert_eq!(times(&[hour]), (0, hour));
    assert_eq!(times(&[3_000, 3_100, hour]), (0, 3_100));
    assert_eq!(times(&[0, hour, hour]), (hour, hour));
    assert!(state.age_of(node + Millis(2 * hour)) > Millis(hour));
}

/// A mock cluster whose first node is dead. Its second has no leader until this time, and takes 2.5 s for a commit.
struct SlowCluster(tokio::time::Instant);

#[async_trait]
impl Control for SlowCluster {
    fn endpoints(&self) -> usize {
        2
    }

    async fn send(&self, n: usize, _: Call, limit: Duration) -> Result<(u16, Bytes), CallFailed> {
        if n == 1 && tokio::time::Instant::now() < self.0 {
            return json(503, &Problem::default());
        }
        let commit = Duration::from_millis(if n == 0 { 60_000 } else { 2_500 });
        tokio::time::sleep(commit.min(limit)).await;
        if commit < limit {
            json(200, &n)
        } else {
            Err(CallFailed { sent: true, what: "timed out".into() })
        }
    }

    async fn directives(&self, _endpoint: usize, _session: &str) -> Option<SseStream> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn patient_call_passes_a_dead_node_and_waits_for_a_slow_commit() {
    let cluster = SlowCluster(tokio::time::Instant::now());
    let (caller, second) = (Caller::new(Arc::new(cluster)), Duration::from_secs(1));
    assert!(matches!(caller.ask::<usize>(delete("/"), second).await, Answer::NoAnswer(_)));
    let begun = tokio::time::Instant::now();
    assert!(matches!(caller.ask_patiently(delete("/"), second, second * 5).await, Answer::Done(1)));
    assert_eq!(begun.elapsed(), Duration::from_millis(3_500));
}

#[tokio::test(start_paused = true)]
async fn patient_call_finds_a_new_leader_while_it_waits_for_a_dead_node() {
    let (begun, second) = (tokio::time::Instant::now(), Duration::from_secs(1));
    let caller = Caller::new(Arc::new(SlowCluster(begun + Duration::from_millis(1_500))));
    assert!(matches!(caller.ask_patiently(delete("/"), second, second * 9).await, Answer::Done(1)));
    assert_eq!(begun.elapsed(), Duration::from_millis(5_500));

    let begun = tokio::time::Instant::now();
    let caller = Caller::new(Arc::new(SlowCluster(begun + second * 60)));
    let answer = caller.ask_patiently::<usize>(delete("/"), second, second * 5).await;
    assert!(matches!(answer, Answer::NoAnswer(_)));
    assert_eq!(begun.elapsed(), second * 5);
}

#[tokio::test(start_paused = true)]
async fn response_to_another_renewal_is_ignored() {
    let fixture = run_script([Reaction::WrongSeq(0)]).await;
    assert_eq!(fixture.lease_left_ms(), None);
}

#[tokio::test(start_paused = true)]
async fn past_the_deadline_the_session_is_ended_and_another_opened() {
    let fixture = run_script([Reaction::Grant(0), Reaction::Timeout(9_399)]).await;
    assert_eq!(fixture.lease_left_ms(), Some(1));
    fixture.script.clock.advance(Duration::from_millis(1));
    assert_eq!(fixture.lease_left_ms(), None, "not a millisecond longer");
    fixture.script.reactions.lock().unwrap().push_back(Reaction::Timeout(0));
    let fixture =
        run_script([Reaction::Grant(0), Reaction::Timeout(9_400), Reaction::Grant(0)]).await;
    assert_eq!(fixture.script.calls("DELETE"), 1);
    assert_eq!(fixture.script.calls("POST /v1/sessions/"), 3);
    assert_eq!(fixture.lease_left_ms(), Some(9_400), "granted to the new session");
}

#[tokio::test(start_paused = true)]
async fn refused_renewal_drops_all_leases() {
    let fixture = run_script([Reaction::Grant(0), Reaction::Refuse]).await;
    assert_eq!(fixture.lease_left_ms(), None);
    assert_eq!(fixture.script.calls("DELETE"), 0, "the cluster has already ended the session");
}

#[tokio::test(start_paused = true)]
async fn refused_handover_does_not_restore_the_lease_before_a_renewal() {
    let fixture = run_script([Reaction::Grant(0)]).await;
    fixture.script.reactions.lock().unwrap().push_back(Reaction::Refuse);
    let given =
        fixture.client.hand_over(&warm_scope(), PromotionId(1), TOKEN, Position::START).await;
    assert_eq!(given, ReleaseOutcome::Refused("no".into()));
    assert_eq!(fixture.lease_left_ms(), None, "only a renewal lists it again");
}

#[tokio::test(start_paused = true)]
async fn suspension_drops_leases_and_ends_the_session() {
    let fixture = run_script([Reaction::Grant(0)]).await;
    assert!(fixture.lease_left_ms().is_some());
    fixture.state.suspend(Some("maintenance".into()));
    assert_eq!(fixture.lease_left_ms(), None);
    fixture.finish_script().await;
    assert_eq!(
        fixture.script.calls("DELETE"),
        1,
        "the session's leases are freed for another process"
    );
    let opened = fixture.script.calls("POST /v1/sessions");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.script.calls("POST /v1/sessions"), opened, "no new session is opened");

    fixture.script.reactions.lock().unwrap().push_back(Reaction::Grant(0));
    fixture.state.suspend(None);
    assert_eq!(fixture.lease_left_ms(), None, "the old leases stay dropped");
    fixture.finish_script().await;
    assert_eq!(fixture.lease_left_ms(), Some(9_400), "granted to a new session");
}

#[tokio::test(start_paused = true)]
async fn renewal_sends_the_known_user_table_version() {
    let fixture = run_script([Reaction::Grant(0)]).await;
    assert_eq!(fixture.state.people().unwrap().table.version, 4);
    assert!(
        fixture.script.calls("renew?people=4") > 0,
        "{:?}",
        fixture.script.calls.lock().unwrap()
    );
}

/// A mock cluster of two unreachable nodes.
struct UnreachableCluster;

#[async_trait]
impl Control for UnreachableCluster {
    fn endpoints(&self) -> usize {
        2
    }

    async fn send(&self, n: usize, _: Call, _: Duration) -> Result<(u16, Bytes), CallFailed> {
        Err(CallFailed { sent: false, what: format!("node-{n}:7400 was not asked") })
    }

    async fn directives(&self, _endpoint: usize, _session: &str) -> Option<SseStream> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn failure_to_open_a_session_reports_its_cause() {
    let clock = Arc::new(ManualClock::new(WallTime(0)));
    let (state, _client, stop) = start_client(clock, Arc::new(UnreachableCluster));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let why = "node-0:7400 was not asked; node-1:7400 was not asked";
    assert_eq!(state.trouble().as_deref(), Some(why));
    stop.cancel();
}

/// Permits the warm scope only while its directive names no roster entry, and counts its calls.
#[derive(Default)]
struct CountingCheck(AtomicU64);

impl DirectiveCheck for CountingCheck {
    fn check(
        &self,
        _: Option<&PeopleTable>,
        all: &BTreeMap<ScopeId, Directive>,
    ) -> CheckedDirectives {
        self.0.fetch_add(1, Ordering::Relaxed);
        let mut checked = CheckedDirectives { directives: all.clone(), ..Default::default() };
        checked.permissions.only = all.values().any(|it| it.roster.is_some()).then(BTreeSet::new);
        checked
    }
}

#[tokio::test(start_paused = true)]
async fn checked_session_holds_only_permitted_leases_and_asks_for_missing_entries() {
    let (clock, check) = (Arc::new(ManualClock::new(WallTime(0))), Arc::<CountingCheck>::default());
    let reactions = Mutex::new([Reaction::Grant(0)].into());
    let script =
        Arc::new(ScriptedCluster { clock: clock.clone(), reactions, calls: Mutex::default() });
    let state = SessionState::with_check(clock.clone(), check.clone(), None);
    let (state, client, stop) = start_client_with(state, clock, script.clone());
    let fixture = Fixture { script, state, client, stop };
    fixture.finish_script().await;
    let Fixture { script, state, .. } = &fixture;
    assert!(state.holds(&warm_scope()).is_some());
    assert_eq!(script.calls("/renew"), 1);

    let at = |roster| Directive { roster, ..Directive::new(warm_scope(), 7, Want::Idle) };
    state.direct(vec![at(Some(2))]);
    assert_eq!(
        (state.holds(&warm_scope()), state.granted_token(&warm_scope())),
        (None, Some(TOKEN))
    );
    assert!(state.lease_history().iter().all(|span| span.let_go));
    fixture.finish_script().await;
    assert_eq!(script.calls("/renew"), 2, "only a renewal brings the entry");

    let checks = check.0.load(Ordering::Relaxed);
    state.direct(vec![at(Some(2)), at(Some(1)), at(None)]);
    assert_eq!(check.0.load(Ordering::Relaxed), checks, "equal and older directives are ignored");
    state.direct(vec![at(Some(3))]);
    assert_eq!(state.directive(&warm_scope()), Some(at(Some(3))));
}
