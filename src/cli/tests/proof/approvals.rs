//! Tests that `audit verify` accepts the approvals that users signed, and no forgery with recomputed hashes.

use crate::tests::audit::{entry, node_with_roster};
use crate::tests::fixtures::{at, config};
use crate::tests::harness::{CliOutput, MockCluster, assert_contains, run, run_offline};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::audit::{AuditEntry, AuditHead};
use cryptorun_core::model::command::signing::Sign;
use cryptorun_core::model::command::{Command, Entry, Initialize, Outcome, ProposeRules};
use cryptorun_core::model::config::edit::Edit;
use cryptorun_core::model::config::{ClusterConfig, ClusterId, RegionConfig};
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::roster::moves::MoveProof;
use cryptorun_core::model::rules::{RuleDiff, RuleId};
use cryptorun_core::model::scope::{Mode, PartitionWrites, ScopeId, ScopePolicy};
use cryptorun_core::model::statement::{
    ProposalId, Purpose, SignedStatement, Statement, action, audit_detail,
};
use cryptorun_core::model::users::{Actor, Grant, Person, Role};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::ssh::PrivateKey;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_view::exit::Exit;
use std::path::Path;

const EAST: &str = "us-east-1";
const WEST: &str = "us-west-2";

fn key(name: &str) -> PrivateKey {
    PrivateKey::from_seed(Hash::of(name.as_bytes()).0)
}

fn warm() -> ScopeId {
    "warm/global".parse().unwrap()
}

fn user(role: Role) -> Person {
    Person { grants: vec![Grant { role, tier: None, region: None }] }
}

/// A state machine in which ana and ben sign.
struct Cluster(Machine);

impl Cluster {
    fn founded(founder_key: &str) -> Self {
        let region = |node| RegionConfig {
            aliases: vec![],
            node,
            raft: "n:1".to_owned(),
            api: "n:2".to_owned(),
        };
        let policy = ScopePolicy {
            primary: EAST.into(),
            members: vec![EAST.into(), WEST.into()],
            mode: Mode::Approve,
            people: 2,
            partition_writes: PartitionWrites::Stop,
            residency: None,
            on_silence: None,
        };
        let config = ClusterConfig {
            regions: [(EAST.into(), region(1)), (WEST.into(), region(2))].into(),
            people: [("ana".into(), user(Role::Admin)), ("ben".into(), user(Role::Approver))]
                .into(),
            scopes: [(warm(), policy)].into(),
            ..config()
        };
        let init =
            Initialize { id: ClusterId(7), config, key: Some(key(founder_key).public_key()) };
        let mut cluster = Self(Machine::default());
        cluster.apply("ana", Command::Initialize(init));
        cluster.sign("ana", founder_key, RuleId(1));
        cluster
    }

    /// Returns a cluster with two roster entries, and a change of the configuration in R-3.
    fn with_two_users() -> Self {
        let mut cluster = Self::founded("ana");
        let add_ben =
            RosterChange::AddKey { user: "ben".into(), key: key("ben").public_key(), tls: None };
        cluster.change(RuleDiff::Roster(add_ben), &["ana"]);
        let edits =
            vec![Edit::Retention { id: warm(), was: None, becomes: Some(Millis::days(30)) }];
        cluster.change(RuleDiff::Configuration { edits }, &["ana", "ben"]);
        cluster
    }

    fn apply(&mut self, user: &str, command: Command) -> Outcome {
        let entry = Entry {
            stamp: at(0),
            actor: Actor::Person(user.into()),
            via: None,
            request: None,
            command,
        };
        self.0.apply(1, &entry).answer.unwrap()
    }

    fn sign(&mut self, user: &str, key_name: &str, id: RuleId) {
        let (request, purpose) = (ProposalId::Rule(id), Purpose::Approve);
        let signature = key(key_name).sign(&self.0.statement(request, purpose).unwrap().0);
        self.apply(
            user,
            Command::Sign(Sign { request, purpose, signature, reason: None, certificate: None }),
        );
    }

    fn change(&mut self, change: RuleDiff, signers: &[&str]) {
        let request =
            Command::ProposeRules(ProposeRules { change, reason: Some("a test".to_owned()) });
        let Outcome::Rule { id, .. } = self.apply("ana", request) else { panic!("no rule change") };
        signers.iter().for_each(|user| self.sign(user, user, id));
    }

    fn log(&self) -> Log {
        Log {
            entries: self.0.audit().values().cloned().collect(),
            roster: self.0.roster_chain().statements(),
        }
    }
}

/// The content of an export. Its hashes are computed when it is served, as a forger would.
#[derive(Clone)]
struct Log {
    entries: Vec<AuditEntry>,
    roster: Vec<SignedStatement>,
}

impl Log {
    fn with_a_move() -> Self {
        let mut log = Cluster::with_two_users().log();
        log.add_move("P-1", action::PROMOTE, (EAST, WEST), 1, &["ana", "ben"]);
        log
    }

    /// Appends the entries of a move that is signed in an epoch. They are written here, because the state machine grants
    /// nothing without workers.
    fn add_move(
        &mut self,
        id: &str,
        action: &str,
        (from, to): (&str, &str),
        epoch: u64,
        signers: &[&str],
    ) {
        let mut statement = Statement::new(action);
        let (first, signed_at) = (self.first_hash().to_string(), format!("0.{epoch}"));
        let lines = [
            ("request", id),
            ("roster", &first),
            ("kind", "failover"),
            ("scope", "warm/global"),
            ("epoch", &signed_at),
            ("to", to),
        ];
        lines.into_iter().for_each(|(key, value)| statement.push(key, value));
        self.push("the controller", ["request", id, "a move"]);
        for user in signers {
            self.push(
                user,
                ["signed", id, &audit_detail(&statement, &key(user).sign(&statement.0))],
            );
        }
        let (roster, signed) =
            (self.roster.len() as u64, Some(SignedStatement::unsigned(statement)));
        let proof = MoveProof { scope: warm(), to: to.into(), token: Token::NONE, roster, signed };
        self.push("the controller", ["authorized", "warm/global", &proof.audit_detail()]);
        let grant = format!("{from} -> {to} token=0.{} start=0", epoch + 1);
        self.push("the controller", ["grant", &format!("warm/global {id}"), &grant]);
    }

    fn push(&mut self, actor: &str, texts: [&str; 3]) {
        self.entries.push(entry(1, 0, actor, texts));
    }

    fn position(&self, action: &str, subject: &str) -> usize {
        self.entries.iter().rposition(|it| it.action == action && it.subject == subject).unwrap()
    }

    fn last(&mut self, action: &str, subject: &str) -> &mut AuditEntry {
        let at = self.position(action, subject);
        &mut self.entries[at]
    }

    fn remove(&mut self, action: &str, subject: &str) {
        self.entries.remove(self.position(action, subject));
    }

    fn first_hash(&self) -> Hash {
        self.roster[0].statement.hash()
    }

    fn serve(&self) -> MockCluster {
        let mut head = AuditHead::default();
        let entries = self.entries.iter().map(|it| head.append(it.clone())).collect();
        node_with_roster(entries, head, self.roster.clone())
    }

    async fn export(&self, file: &Path, range: &str) {
        let ran =
            run(&self.serve(), &format!("cryptorun audit export --out {} {range}", file.display()))
                .await;
        assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    }

    async fn verify_export(&self, range: &str, options: &str) -> CliOutput {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a.audit");
        self.export(&file, range).await;
        run_offline(&format!("cryptorun audit verify {} {options}", file.display())).await
    }

    /// Verifies both an export and the cluster.
    async fn assert_verdict(&self, options: &str, exit: Exit, expected: &str) {
        let live = run(&self.serve(), &format!("cryptorun audit verify {options}")).await;
        for ran in [self.verify_export("", options).await, live] {
            assert!(ran.exit == exit && ran.out.contains(expected), "{expected}: {ran:?}");
        }
    }
}

#[tokio::test]
async fn signed_changes_and_moves_are_proven() {
    let mut log = Log::with_a_move();
    log.add_move("P-2", action::BREAK_GLASS, (WEST, EAST), 2, &["ben"]);
    let first = log.first_hash();
    let counts = "signatures: 7, rule changes: 2, moves: 2 · under roster entries 1 to 2 of 2";
    log.assert_verdict(&format!("--roster {first}"), Exit::Done, counts).await;
    let alone = "is by ben alone: P-2 (break glass) moved warm/global to us-east-1";
    log.assert_verdict("", Exit::Done, alone).await;
    log.assert_verdict("", Exit::Done, &format!("begins with {first}, which was not compared"))
        .await;
}

#[tokio::test]
async fn forgeries_with_recomputed_hashes_fail() {
    type Forgery = fn(&mut Log);
    let forgeries: [(Forgery, &str); 15] = [
        (|log| log.remove("signed", "P-1"), "1 of the 2 users"),
        (|log| log.remove("signed", "R-3"), "applied R-3: 1 of the 2 users"),
        (|log| log.remove("authorized", "warm/global"), "no approval of a move to us-west-2"),
        (|log| log.remove("roster", "2"), "NOT PROVEN"),
        (
            |log| log.last("signed", "P-1").actor = Actor::Person("ana".into()),
            "is not a key of ana",
        ),
        (|log| log.last("signed", "P-1").subject = "P-2".to_owned(), "for another request"),
        (|log| log.last("signed", "P-1").detail.insert(0, ' '), "not for this statement"),
        (|log| log.push("ana", ["applied", "R-9", "applied"]), "applied R-9: no user signed it"),
        (|log| log.push("ana", ["configure", "9", "people.eve: admin (R-3)"]), "lacks this change"),
        (
            |log| {
                log.push("the controller", ["grant", "warm/global", "us-east-1 token=0.3 start=0"])
            },
            "no approval of a move to us-east-1",
        ),
        (
            |log| log.add_move("P-2", action::PROMOTE, (WEST, EAST), 2, &["ana", "eve"]),
            "is not a key of eve",
        ),
        (
            |log| log.add_move("P-2", action::PROMOTE, (WEST, EAST), 1, &["ana", "ben"]),
            "an earlier epoch",
        ),
        (|log| log.roster[1].signatures.clear(), "signed by 0 of the 1 users"),
        (|log| *log = Cluster::founded("eve").log(), "no roster entry has the hash"),
        (|log| log.roster.clear(), "there is no roster"),
    ];
    let honest = Log::with_a_move();
    for (forge, expected) in forgeries {
        let mut log = honest.clone();
        forge(&mut log);
        log.assert_verdict(
            &format!("--roster {}", honest.first_hash()),
            Exit::CheckFailed,
            expected,
        )
        .await;
    }
}

#[tokio::test]
async fn entries_without_a_quorum_are_reported() {
    let mut cluster = Cluster::with_two_users();
    cluster.change(RuleDiff::Roster(RosterChange::Suspend { user: "ben".into() }), &["ana"]);
    let mut log = cluster.log();
    log.assert_verdict(
        "",
        Exit::Done,
        "roster entry 3 has no quorum (suspension): suspend ben; signed by ana",
    )
    .await;

    let mut moved = log.clone();
    moved.add_move("P-1", action::PROMOTE, (EAST, WEST), 1, &["ana", "ben"]);
    moved.assert_verdict("", Exit::CheckFailed, "1 of the 2 users").await;

    // Only a trusted hash can vouch for an entry without signatures.
    log.roster[2].signatures.clear();
    log.assert_verdict("", Exit::CheckFailed, "pass it with --roster").await;
    let trusted = format!("--roster {}", log.roster[2].statement.hash());
    log.assert_verdict(&trusted, Exit::Done, "(trusted): suspend ben; signed by no user").await;
}

#[tokio::test]
async fn every_range_of_an_honest_log_verifies() {
    let log = Log::with_a_move();
    for seq in 1..=log.entries.len() {
        for range in [format!("--from {seq}"), format!("--to {seq}")] {
            let ran = log.verify_export(&range, "").await;
            assert_eq!(ran.exit, Exit::Done, "{range}: {ran:?}");
            let mut alone = ran.out.lines().filter(|it| it.contains(" alone"));
            assert!(alone.all(|it| it.contains("add ben's key")), "{range}: {ran:?}");
        }
    }
    let after_first_signature = format!("--from {}", log.position("signed", "P-1") + 1);
    let ran = log.verify_export(&after_first_signature, "").await;
    assert_contains(&ran.out, &format!("may precede this range: entries {}", log.entries.len()));

    // A request inside the range has no such excuse.
    let mut forged = log.clone();
    forged.remove("signed", "P-1");
    assert_eq!(forged.verify_export("--from 3", "").await.exit, Exit::CheckFailed);
    let ran = log.verify_export("--to 1", &format!("--roster {}", log.first_hash())).await;
    assert!(
        ran.exit == Exit::CheckFailed && ran.out.contains("does not come into force"),
        "{ran:?}"
    );
}

#[tokio::test]
async fn adopted_roster_needs_no_signed_entries() {
    let earlier = Cluster::with_two_users().log();
    let mut log = Log { roster: earlier.roster, ..Cluster::founded("ana's new key").log() };
    log.entries.extend(earlier.entries.into_iter().filter(|it| it.action == "roster"));
    log.add_move("P-1", action::PROMOTE, (EAST, WEST), 1, &["ana", "ben"]);
    log.assert_verdict(&format!("--roster {}", log.first_hash()), Exit::Done, "moves: 1").await;
}

#[tokio::test]
async fn signature_is_one_line_in_text_and_whole_in_json() {
    let cluster = Log::with_a_move().serve();
    let line = format!("\"promote\" with the key {}\n", key("ben").public_key().fingerprint());
    for command in ["list --subject P-1", "who ben", "report P-1"] {
        let text = run(&cluster, &format!("cryptorun audit {command}")).await.out;
        assert!(text.contains(&line) && !text.contains("SSH SIGNATURE"), "{text}");
        let json = run(&cluster, &format!("cryptorun audit {command} -o json")).await.out;
        assert_contains(&json, "-----END SSH SIGNATURE-----");
    }
}

#[tokio::test]
#[ignore = "needs OpenSSH and jq on the PATH"]
async fn documented_recipe_verifies_with_openssh() {
    let blocks = include_str!("../../../../docs/runbooks/proof.md").split("```sh\n").skip(1);
    let recipe: String = blocks.filter_map(|block| block.split("```").next()).collect();
    let follow = async |log: &Log| {
        let folder = tempfile::tempdir().unwrap();
        log.export(&folder.path().join("all.audit"), "").await;
        let mut shell = std::process::Command::new("sh");
        shell
            .args(["-c", &recipe])
            .current_dir(folder.path())
            .envs([("REQUEST", "P-1"), ("ENTRY", "2")]);
        let output = shell.output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let mut log = Log::with_a_move();
    let text = follow(&log).await;
    assert_contains(&text, &format!("entry 1 {} needs 1", log.first_hash()));
    assert_eq!((text.matches("Good ").count(), text.contains("BROKEN")), (4, false), "{text}");

    log.last("signed", "P-1").detail.insert(0, ' ');
    log.roster[0].statement.push("reason", "another");
    let text = follow(&log).await;
    assert_eq!((text.matches("Good ").count(), text.contains("BROKEN")), (2, true), "{text}");
}
