use super::file::ROSTER_FILE;
use super::*;
use crate::testkit::fixtures::epoch_of;
use crate::testkit::{EAST, EU, REGIONS, TestWorkers, WEST, cold, warm};
use cryptorun_client::session::state::{KnownPeople, SessionState};
use cryptorun_core::controller::directive::HandOver;
use cryptorun_core::model::checks::Check;
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::roster::{RosterUser, StandingRule};
use cryptorun_core::model::scope::{Mode, Tier};
use cryptorun_core::model::statement::{Statement, action};
use cryptorun_core::model::users::{Grant, Person, Role};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::ssh::PrivateKey;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::{self, Disk};
use futures_util::FutureExt;

const BTC: &str = "BTC/USD";
const BOTH: &[&str] = &["ana", "ben"];

fn key(user: &str) -> PrivateKey {
    PrivateKey::from_seed(Hash::of(user.as_bytes()).0)
}

fn sign(statement: Statement, users: &[&str]) -> SignedStatement {
    let signatures = users.iter().map(|it| ((*it).into(), key(it).sign(&statement.0))).collect();
    SignedStatement { statement, signatures }
}

fn hot() -> ScopeId {
    ScopeId::new(Tier::Hot, EAST)
}

/// Returns an entry after `before` under which `users` approve, signed by `signers`. Every scope begins in `EAST`.
fn entry(before: &[SignedStatement], users: &[&str], signers: &[&str]) -> SignedStatement {
    let roles = Person { grants: vec![Grant { role: Role::Approver, tier: None, region: None }] };
    let user =
        |name: &str| RosterUser { roles: roles.clone(), keys: [key(name).public_key()].into() };
    let rule = StandingRule {
        mode: Mode::Approve,
        approvals: 2,
        members: REGIONS.map(Into::into).into(),
        on_silence: None,
        first: EAST.into(),
        since: 1,
    };
    let roster = Roster {
        listed: None,
        number: before.len() as u64 + 1,
        previous: before.last().map(|it| it.statement.hash()),
        quorum: 2,
        users: users.iter().map(|it| ((*it).into(), user(it))).collect(),
        rules: [hot(), warm(), cold()].map(|scope| (scope, rule.clone())).into(),
        ..Roster::default()
    };
    let mut statement = Statement::new(action::CHANGE_ROSTER);
    roster.write(&mut statement);
    sign(statement, signers)
}

/// Returns a chain of ana and ben.
pub(crate) fn chain(length: usize) -> Vec<SignedStatement> {
    let mut entries = Vec::new();
    (0..length).for_each(|_| entries.push(entry(&entries, BOTH, BOTH)));
    entries
}

/// Returns the contents of `roster.json` for a chain of this length.
pub(crate) fn saved_chain(length: usize) -> Vec<u8> {
    serde_json::to_vec(&serde_json::json!({ "entries": chain(length), "holders": {} })).unwrap()
}

fn other_chain() -> Vec<SignedStatement> {
    vec![entry(&[], &["ana", "eve"], &["ana", "eve"])]
}

fn table(roster: &[SignedStatement]) -> KnownPeople {
    let table = PeopleTable { version: 1, roster: roster.to_vec(), ..PeopleTable::default() };
    KnownPeople { cluster: ClusterId(1), table }
}

fn token(epoch: u64) -> Token {
    Token { incarnation: 0, epoch }
}

/// Returns the proof of a failover of the warm scope that was signed during `epoch`.
fn proof(to: &str, epoch: u64, signers: &[&str]) -> MoveProof {
    let mut statement = Statement::new(action::PROMOTE);
    statement.push("roster", chain(1)[0].statement.hash());
    statement.push("scope", warm());
    statement.push("to", to);
    statement.push("kind", "failover");
    statement.push("epoch", token(epoch));
    let signed = Some(sign(statement, signers));
    MoveProof { scope: warm(), to: to.into(), token: token(epoch + 1), roster: 1, signed }
}

/// Returns a directive for the warm scope, which these regions have held in turn.
fn directive(holders: &[&str], want: Want) -> Directive {
    let epochs = (1..).zip(holders).map(|(epoch, it)| epoch_of(epoch, it, Position::START));
    Directive { epochs: epochs.collect(), roster: Some(1), ..Directive::new(warm(), 1, want) }
}

fn primary(epoch: u64) -> Want {
    Want::Primary { token: token(epoch), start: Position::START }
}

/// One region's guard and session.
struct Guarded {
    clock: Arc<ManualClock>,
    guard: Arc<RosterGuard>,
    session: Arc<SessionState>,
}

impl Guarded {
    fn new(region: &str, anchor: Option<&SignedStatement>) -> Self {
        let clock = Arc::new(ManualClock::new(WallTime(0)));
        let anchor = anchor.map(|it| it.statement.hash());
        let guard = RosterGuard::new(region.into(), anchor, PinnedRoster::default(), clock.clone());
        let session = SessionState::with_check(clock.clone(), guard.clone(), None);
        Self { clock, guard, session }
    }

    /// Returns a worker that has pinned one entry and seen the first epoch in `EAST`.
    fn pinned(region: &str) -> Self {
        let it = Self::new(region, None);
        it.session.set_people(table(&chain(1)));
        it.direct(directive(&[EAST], Want::Idle));
        it
    }

    /// Delivers a directive, and returns it as the worker's components see it.
    fn direct(&self, directive: Directive) -> Directive {
        let scope = directive.scope.clone();
        self.session.direct(vec![directive]);
        self.session.directive(&scope).unwrap()
    }

    fn want(&self) -> Want {
        self.session.directive(&warm()).unwrap().want
    }

    fn wants_renewal(&self) -> bool {
        self.session.renewal_wanted().now_or_never().is_some()
    }
}

#[test]
fn without_a_roster_directives_are_unchanged() {
    let west = Guarded::new(WEST, None);
    west.session.set_people(table(&[]));
    let moved = Directive { roster: None, ..directive(&[EAST, WEST], primary(2)) };
    assert_eq!(west.direct(moved.clone()), moved);
    assert!(west.session.is_permitted(&warm()));
    assert_eq!(west.guard.status(), WorkerRoster::default());
}

#[test]
fn move_needs_enough_signatures_for_that_region() {
    for (proof, is_accepted) in [
        (None, false),
        (Some(proof(WEST, 1, &["ana"])), false),
        (Some(proof(WEST, 1, &["ana", "eve"])), false),
        (Some(proof(EU, 1, BOTH)), false),
        (Some(proof(WEST, 1, BOTH)), true),
    ] {
        let (west, moved) =
            (Guarded::pinned(WEST), Directive { proof, ..directive(&[EAST, WEST], primary(2)) });
        assert_eq!(west.direct(moved.clone()) == moved, is_accepted, "{:?}", moved.proof);
        assert_eq!(west.session.is_permitted(&warm()), is_accepted);
    }
}

#[test]
fn refused_directive_lets_the_sink_only_seal_and_fetch_a_tail() {
    let (promotion, end) = (PromotionId(1), Position::START);
    let over = HandOver { promotion, token: token(2), end, seal: Some(token(3)) };
    let replica = |upstream: Option<&str>| Want::Replica {
        upstream: upstream.map(Into::into),
        token: token(2),
    };
    let fetch = Want::FetchTail { token: token(3), to: end, from: vec![EU.into()] };
    for (sent, seen, epochs) in [
        (primary(2), Want::Idle, 1),
        (Want::Drain { promotion, token: token(2), deadline: Millis(1) }, Want::Idle, 1),
        (Want::HandOver(over), Want::Idle, 1),
        (replica(Some(WEST)), replica(None), 1),
        (Want::Seal { token: token(2) }, Want::Idle, 1),
        (Want::Seal { token: token(3) }, Want::Seal { token: token(3) }, 2),
        (fetch.clone(), fetch, 2),
    ] {
        for scope in [hot(), warm(), cold()] {
            let sent = Directive { scope, ..directive(&[EAST, WEST], sent.clone()) };
            let west = Guarded::pinned(WEST);
            west.direct(Directive { scope: sent.scope.clone(), ..directive(&[EAST], Want::Idle) });
            let checked = west.direct(sent);
            assert_eq!((&checked.want, checked.epochs.len()), (&seen, epochs));
            assert!(!west.session.is_permitted(&checked.scope));
        }
    }
}

#[test]
fn role_without_a_matching_epoch_is_refused() {
    let west = Guarded::pinned(WEST);
    assert_eq!(west.direct(directive(&[EAST], primary(1))).want, Want::Idle);
    let follow = |upstream| Want::Replica { upstream, token: token(1) };
    assert_eq!(west.direct(directive(&[EAST], follow(Some(EU.into())))).want, follow(None));
    let unlisted = ScopeId::new(Tier::Warm, "eu");
    let checked = west.direct(Directive { scope: unlisted, ..directive(&[WEST], primary(1)) });
    assert_eq!((checked.want, checked.epochs), (Want::Idle, Vec::new()));
}

#[test]
fn directive_that_overtakes_its_entry_waits_for_it_without_a_report() {
    let west = Guarded::pinned(WEST);
    west.wants_renewal();
    let proof = Some(MoveProof { roster: 2, ..proof(WEST, 1, BOTH) });
    west.direct(Directive { roster: Some(2), proof, ..directive(&[EAST, WEST], primary(2)) });
    assert_eq!(west.want(), Want::Idle);
    assert!(west.wants_renewal());
    west.clock.advance(REPORT_AFTER * 2);
    assert_eq!(west.guard.status().refused_moves, BTreeMap::new());
    west.session.set_people(table(&chain(2)));
    assert_eq!(west.want(), primary(2));
    assert!(west.session.is_permitted(&warm()) && west.wants_renewal());
}

#[test]
fn lasting_refusal_is_reported_and_a_proof_with_the_same_revision_ends_it() {
    let (west, moved) = (Guarded::pinned(WEST), directive(&[EAST, WEST], primary(2)));
    let is_logged = || {
        west.guard.log_lasting_refusals();
        lock(&west.guard.state).refusals[&warm()].is_logged
    };
    west.direct(moved.clone());
    assert!(west.guard.status().refused_moves.is_empty() && !is_logged());
    west.clock.advance(REPORT_AFTER);
    let reason = "the move to us-west-2 is refused: no signed approval was presented";
    assert_eq!(west.guard.status().refused_moves[&warm()], reason);
    assert!(is_logged());
    west.direct(Directive { proof: Some(proof(WEST, 1, BOTH)), ..moved });
    assert_eq!((west.want(), west.guard.status().refused_moves.len()), (primary(2), 0));
}

#[test]
fn anchor_permits_nothing_until_its_chain_arrives() {
    let east = Guarded::new(EAST, Some(&chain(2)[1]));
    assert!(!east.session.is_permitted(&warm()));
    east.direct(directive(&[EAST], primary(1)));
    for wrong in [Vec::new(), other_chain(), chain(1)] {
        east.session.set_people(table(&wrong));
        assert_eq!(east.want(), Want::Idle);
        assert!(east.guard.status().roster_refused.unwrap().contains("no roster entry has"));
    }
    east.session.set_people(table(&chain(3)));
    let status = east.guard.status();
    assert_eq!((east.want(), status.entry, status.roster_refused), (primary(1), 3, None));
}

#[test]
fn refused_chain_leaves_the_pinned_one_in_force() {
    let forged = [chain(1), vec![entry(&chain(1), &["ana"], &["ana"])]].concat();
    for sent in [forged, other_chain()] {
        let east = Guarded::pinned(EAST);
        east.session.set_people(table(&sent));
        let status = east.guard.status();
        assert_eq!(status.last_hash, Some(chain(1)[0].statement.hash()));
        assert!(status.roster_refused.unwrap().contains("set `roster:` in worker.yaml"));
        assert_eq!(east.direct(directive(&[EAST], primary(1))).want, primary(1));
    }
}

/// Starts three workers that have pinned `entries`, with `EAST` writing.
async fn signed_cluster(entries: &[SignedStatement]) -> TestWorkers {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    REGIONS.iter().for_each(|it| lab.site(it).shared.session.set_people(table(entries)));
    lab.run(6, &[BTC]).await;
    lab
}

fn last_token(lab: &TestWorkers, region: &str) -> Token {
    lab.site(region).handle(&warm()).sink.view().last_header.unwrap().token
}

#[tokio::test(start_paused = true)]
async fn unsigned_move_writes_nothing_until_a_signed_failover() {
    for target in [EAST, EU] {
        let lab = signed_cluster(&chain(1)).await;
        lab.state().reserved = Some((warm(), token(2)));
        lab.run(10, &[BTC]).await; // The old lease expires.
        lab.state().reserved = None;
        lab.grant(&warm(), WEST);
        lab.run(8, &[BTC]).await;
        for region in REGIONS {
            let site = lab.site(region);
            assert_eq!(last_token(&lab, region), token(1), "{region}");
            assert_eq!(site.shared.session.holds(&warm()), None, "{region}");
            assert_ne!(site.shared.provenance(site.handle(&warm())).authority, "primary");
            let page = site.shared.metrics.render();
            assert!(page.contains("cryptorun_move_refused{scope=\"warm/global\"} 1"), "{page}");
            assert!(page.contains("cryptorun_move_refused{scope=\"cold/global\"} 0"), "{page}");
            // The control plane lets users fail over from a holder that cannot write, to a region whose checks pass.
            let report = &site.report().await.scopes[&warm()];
            let cause = report.read_only_cause();
            assert_eq!(cause.is_some(), region == WEST, "{region}");
            assert!(cause.is_none_or(|it| it.contains("no signed approval")));
            assert!(report.failures().all(|(check, _)| check != Check::Chain));
        }
        assert_eq!(lab.site(WEST).shared.session.granted_token(&warm()), Some(token(2)));
        assert!(lab.site(EAST).shared.session.holds(&cold()).is_some(), "other scopes continue");

        lab.state().reserved = Some((warm(), token(3)));
        lab.run(10, &[BTC]).await;
        for region in REGIONS {
            let sealed = lab.site(region).handle(&warm()).sink.view().sealed;
            assert_eq!(sealed.map(|it| it.token), Some(token(3)), "{region}");
        }
        lab.state().reserved = None;
        lab.state().proof = Some(proof(target, 2, BOTH));
        lab.grant(&warm(), target);
        lab.run(8, &[BTC]).await;
        for region in REGIONS {
            let site = lab.site(region);
            assert_eq!(last_token(&lab, region), token(3), "{region}");
            assert!(site.shared.roster.status().refused_moves.is_empty());
            assert_eq!(site.handle(&warm()).status.borrow().write_failure, None);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_worker_keeps_its_chain_and_rejects_a_replayed_move() {
    let lab = signed_cluster(&chain(2)).await;
    for (to, epoch) in [(WEST, 1), (EAST, 2)] {
        lab.state().proof = Some(proof(to, epoch, BOTH));
        lab.grant(&warm(), to);
        lab.run(6, &[BTC]).await;
    }
    let no_chain = |disk: &disk::SimDisk| {
        let people = String::from_utf8(disk.read("people.json".as_ref()).unwrap()).unwrap();
        assert!(!people.contains("roster"), "{people}");
    };
    lab.restart(WEST, BTC, no_chain).await;
    assert_eq!(lab.site(WEST).shared.roster.status().entry, 2);
    lab.state().proof = Some(proof(WEST, 1, BOTH));
    lab.grant(&warm(), WEST);
    lab.run(6, &[BTC]).await;
    assert_eq!(last_token(&lab, WEST), token(3));
    let reason = &lab.site(WEST).shared.roster.status().refused_moves[&warm()];
    assert!(reason.contains("for an earlier epoch"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn damaged_file_stops_the_start_unless_an_anchor_is_set() {
    let whole = saved_chain(2);
    let unlinked = String::from_utf8(whole.clone()).unwrap().replacen("quorum: 2", "quorum: 1", 1);
    let empty = saved_chain(0);
    for damaged in [&whole[..whole.len() / 2], b"", b"{}", &empty, unlinked.as_bytes()] {
        let lab = TestWorkers::new();
        let open = || {
            let disk = disk::SimDisk::new();
            disk::replace(&disk, ROSTER_FILE.as_ref(), damaged).unwrap();
            lab.try_open_on(EAST, BTC, disk)
        };
        let error = open().err().unwrap().to_string();
        assert!(error.contains("data/roster.json") && error.contains("set `roster:`"), "{error}");
        lab.state().yaml = format!("roster: {}\n", chain(1)[0].statement.hash());
        let worker = open().unwrap();
        assert!(!worker.shared.session.is_permitted(&warm()));
    }
}

#[tokio::test(start_paused = true)]
async fn worker_offers_the_entries_that_the_cluster_lacks() {
    let (lab, pinned) = (signed_cluster(&chain(3)).await, chain(3));
    let offers_after = async |sent: &[SignedStatement], statuses: &[u16]| {
        lab.state().offer_failures = statuses.iter().copied().collect();
        lab.site(EAST).shared.session.set_people(table(sent));
        lab.run(5, &[BTC]).await;
        std::mem::take(&mut lab.state().offers)
    };
    assert!(offers_after(&pinned, &[]).await.is_empty());
    assert_eq!(offers_after(&pinned[..1], &[]).await, [&pinned[1..]]);
    assert_eq!(offers_after(&other_chain(), &[]).await, [&pinned[..]]);
    assert_eq!(offers_after(&[], &[503, 503]).await, [&pinned[..]; 3]);
    assert_eq!(offers_after(&[], &[404]).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn long_chain_fits_a_response_and_is_offered_in_batches() {
    let entries = chain(500);
    let bytes = |entries: &[SignedStatement]| serde_json::to_vec(entries).unwrap().len();
    // The HTTP client accepts 16 MiB, which leaves room for entries that are ten times as large.
    assert!((offer::BATCH_BYTES_MAX..(16 << 20) / 10).contains(&bytes(&entries)));
    let lab = signed_cluster(&entries).await;
    lab.site(EAST).shared.session.set_people(table(&[]));
    lab.run(1, &[BTC]).await;
    let offers = lab.state().offers.clone();
    assert!(offers.len() > 1 && offers.iter().all(|batch| bytes(batch) < 1 << 20));
    assert_eq!(offers.concat(), entries);
}
