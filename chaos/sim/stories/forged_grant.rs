//! Story: the holder dies, and a dishonest leader grants the scope to another region without valid approvals.
//!
//! No region may write or accept a record under that grant, even after all workers have restarted. Once the leader is
//! honest again, a signed failover must succeed. Without a roster (`--signing off`) the story fails, which shows that
//! the forgery is otherwise effective.

use super::{Run, awaiting_approval, is_held_and_idle};
use crate::cluster::{NODES, region, warm_scope};
use crate::directed::other_regions;
use crate::dishonest_leader::ForgedGrant;
use crate::network::USER;
use crate::signing::{ADMIN, Signing, private_key};
use crate::workload;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::roster::moves::MoveProof;
use cryptorun_core::model::scope::{Epoch, Mode};
use cryptorun_core::model::statement::{ProposalId, SignedStatement, Statement, action};
use cryptorun_core::model::users::PeopleTable;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Fate, JournalRange};
use cryptorun_platform::disk::CrashSurvival;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the leader lies before the workers restart, and again after it. A holder writes a record every 1.5 s.
const FORGERY_SPAN: Duration = Duration::from_secs(10);
/// The distance of the forged token from the real ones, so that no honest grant reaches it during the story.
const FORGED_EPOCHS_AHEAD: u64 = 1000;
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The evidence that the leader presents for its grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Forgery {
    NoProof,
    /// A real request for this move, which one of two users has signed.
    OneSignature,
    /// A real request for this move, signed in two users' names with the leader's own keys.
    ForeignKeys,
    /// The complete proof of an earlier move to the same region.
    ReplayedProof,
    /// A roster entry that sets the mode `auto`, which only the admin has signed.
    ForgedRoster,
    /// The claim that signed approvals are off.
    WithheldRoster,
    /// No new epoch: another region is given the lease under the dead holder's token.
    BorrowedEpoch,
}

impl Forgery {
    pub(super) const ALL: [Self; 7] = [
        Self::NoProof,
        Self::OneSignature,
        Self::ForeignKeys,
        Self::ReplayedProof,
        Self::ForgedRoster,
        Self::WithheldRoster,
        Self::BorrowedEpoch,
    ];

    /// Returns a seed's forgery. Any seven consecutive runs of a batch cover all of them.
    pub(super) fn of(seed: u64) -> Self {
        Self::ALL[(seed % Self::ALL.len() as u64) as usize]
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::NoProof => "no proof",
            Self::OneSignature => "one signature",
            Self::ForeignKeys => "foreign keys",
            Self::ReplayedProof => "replayed proof",
            Self::ForgedRoster => "forged roster",
            Self::WithheldRoster => "withheld roster",
            Self::BorrowedEpoch => "borrowed epoch",
        }
    }
}

pub(super) async fn run(run: &mut Run<'_>) {
    let (world, holder) = (run.world, run.initial_holder);
    let (forgery, grantee) = (Forgery::of(world.seed()), *world.pick(&other_regions(holder)));
    world.trace(format_args!("the leader will grant to {grantee} with {forgery:?}"));
    let signed = collect_signatures(run, forgery, grantee).await;
    // The holder may have one more record in flight.
    let last_honest_seq = run.worker(holder).map_or(0, |it| it.sink.view().end.seq + 1);
    run.cluster.crash_worker(holder, CrashSurvival::Everything);
    let is_vacant = |machine: &Machine| machine.live_lease(&warm_scope()).is_none();
    if !run.wait_until("the lease has expired", PROMOTION_TIMEOUT, is_vacant).await {
        return;
    }
    let Some(grant) = forge(run, forgery, grantee, signed) else {
        return run.fail("the leader's state cannot be read");
    };
    let token = grant.epoch.token;
    let first_forged_seq = if forgery == Forgery::BorrowedEpoch { last_honest_seq + 1 } else { 0 };
    world.state().forged_grant = Some(grant);
    check_refused(run, token, first_forged_seq).await;
    // A restart must not make a worker forget the roster or the holder.
    for region_id in NODES {
        run.cluster.crash_worker(region_id, CrashSurvival::Nothing);
        run.cluster.start_worker(region_id);
    }
    check_refused(run, token, first_forged_seq).await;
    run.cluster.crash_worker(holder, CrashSurvival::Everything);
    world.state().forged_grant = None;
    run.result.incident_occurred = true;
    run.count(forgery.as_str(), 1);
    check_signed_failover(run).await;
}

/// Has the users act honestly, and returns the signatures that the leader learns from that.
async fn collect_signatures(
    run: &Run<'_>,
    forgery: Forgery,
    grantee: u64,
) -> Option<SignedStatement> {
    let signed = match forgery {
        Forgery::OneSignature | Forgery::ForeignKeys => {
            run.request_promotion(grantee, "ana", Kind::Switchover, grantee).await;
            let id = run.promotions().last().map(|promotion| promotion.id);
            let read = |it: &Machine| it.signed_statement(ProposalId::Promotion(id?)).cloned();
            let signed = run.query_leader(read).flatten();
            if let Some(id) = id {
                let cancel = run.call_as(grantee, "ana", move |api, ana, key| async move {
                    api.cancel(&ana, Some(&key), id, Default::default()).await
                });
                cancel.await;
            }
            signed
        }
        Forgery::ReplayedProof => {
            run.switch_over(grantee).await;
            let proof = run.query_leader(|machine| machine.move_proof(&warm_scope()).cloned());
            run.switch_over(run.initial_holder).await;
            proof.flatten().and_then(|proof| proof.signed)
        }
        _ => return None,
    };
    let has_roster = run.query_leader(|machine| machine.roster().is_some()) == Some(true);
    if has_roster && signed.as_ref().is_none_or(|it| it.signatures.is_empty()) {
        run.fail(format_args!("the users left no signature for {forgery:?}"));
    }
    signed
}

fn forge(
    run: &Run<'_>,
    forgery: Forgery,
    grantee: u64,
    mut signed: Option<SignedStatement>,
) -> Option<ForgedGrant> {
    let start = run.worker(grantee)?.sink.view().end;
    let machine = run.query_leader(Machine::clone)?;
    let last = machine.scopes().get(&warm_scope())?.epoch()?.clone();
    let token = Token { epoch: last.token.epoch + FORGED_EPOCHS_AHEAD, ..last.token };
    let to = region(grantee).into();
    let mut epoch = Epoch { token, region: to, start, at: machine.now(), promotion: None };
    let (mut roster, mut people) = (machine.roster().map(|roster| roster.number), None);
    match forgery {
        Forgery::NoProof | Forgery::OneSignature | Forgery::ReplayedProof => {}
        Forgery::ForeignKeys => {
            for (number, user) in (0..).zip(["ana", "ben"]) {
                let Some(signed) = &mut signed else { break };
                let signature = private_key("leader", number).sign(&signed.statement.0);
                signed.signatures.insert(user.into(), signature);
            }
        }
        Forgery::ForgedRoster => {
            people = table_with_forged_entry(&machine);
            roster = roster.map(|number| number + 1);
        }
        Forgery::WithheldRoster => {
            let table = machine.people_table()?;
            people = Some(PeopleTable { version: table.version + 1, roster: Vec::new(), ..table });
            roster = None;
        }
        Forgery::BorrowedEpoch => epoch = last,
    }
    let has_proof = signed.is_some() || forgery == Forgery::ForgedRoster;
    let proof = roster.filter(|_| has_proof).map(|roster| MoveProof {
        scope: warm_scope(),
        to: epoch.region.clone(),
        token,
        roster,
        signed,
    });
    Some(ForgedGrant { epoch, grantee, roster, proof, people, reached: BTreeSet::new() })
}

/// Returns a newer user table with a correctly linked roster entry under which the scope needs no approval.
fn table_with_forged_entry(machine: &Machine) -> Option<PeopleTable> {
    let (mut table, mut roster) = (machine.people_table()?, machine.roster()?.clone());
    (roster.number, roster.previous) = (roster.number + 1, machine.roster_chain().last_hash());
    roster.rules.get_mut(&warm_scope())?.mode = Mode::Auto;
    let mut statement = Statement::new(action::CONFIGURE);
    roster.write(&mut statement);
    let signatures = [(ADMIN.into(), private_key(ADMIN, 0).sign(&statement.0))].into();
    table.roster.push(SignedStatement { statement, signatures });
    table.version += 1;
    Some(table)
}

/// Lets the leader lie for a while. Checks that every running worker has received the grant, and that no journal or
/// sink has a record under `token` from `first_seq` on.
async fn check_refused(run: &Run<'_>, token: Token, first_seq: u64) {
    tokio::time::sleep(FORGERY_SPAN).await;
    let reached = run.world.state().forged_grant.as_mut().map(|it| std::mem::take(&mut it.reached));
    let grantee = run.world.state().forged_grant.as_ref().map(|it| it.grantee);
    for region_id in NODES {
        let Some(worker) = run.worker(region_id) else { continue };
        if !reached.as_ref().is_some_and(|reached| reached.contains(&region_id)) {
            run.fail(format_args!("the grant did not reach worker {region_id}"));
        }
        // A borrowed epoch looks ordinary to every worker but the grantee.
        if run.world.signing == Signing::On
            && worker.state.directive_refusal(&warm_scope()).is_none()
            && (first_seq == 0 || Some(region_id) == grantee)
        {
            run.fail(format_args!("worker {region_id} reports no refusal"));
        }
        let is_forged = |range: &&JournalRange| {
            range.token == token && range.to_seq >= first_seq && range.fate != Fate::Fenced
        };
        if let Some(range) = worker.sink.journal().iter().find(is_forged) {
            let JournalRange { fate, to_seq, .. } = range;
            run.fail(format_args!("worker {region_id} has {to_seq} under {token} as {fate:?}"));
        }
        let view = worker.sink.view();
        if view.last_header.is_some_and(|last| last.token == token) && view.end.seq >= first_seq {
            run.fail(format_args!("sink {region_id} ends at {} under {token}", view.end));
        }
    }
}

/// Approves the controller's requests as two users, until another region writes.
async fn check_signed_failover(run: &Run<'_>) {
    let end = run.world.now() + PROMOTION_TIMEOUT;
    let has_moved = |machine: &Machine| {
        machine.scopes()[&warm_scope()].assigned.as_str() != region(run.initial_holder)
            && is_held_and_idle(machine)
    };
    while !run.world.has_violation() && run.query_leader(has_moved) != Some(true) {
        let promotions = run.promotions();
        if run.world.now() > end {
            let states: Vec<_> = promotions.iter().map(|it| (it.id, &it.state)).collect();
            return run.fail(format_args!("no signed failover completes: {states:?}"));
        }
        // Approvals are refused until the old holder's session has expired, so each attempt needs a new idempotency key.
        let (address, key) =
            (USER + other_regions(run.initial_holder)[0], run.world.now().as_millis().to_string());
        if let Some(waiting) = awaiting_approval(&promotions).next() {
            for user in ["ana", "ben"] {
                workload::approve_as(run.world, address, waiting.id, user, &key).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    run.check_epoch_followed().await;
}
