//! Tests of signed approvals. The world's workers verify every directive, so each move here also passes their check.

mod authority;
mod moves;
mod pinning;
mod restores;
mod roster;
mod tls_keys;

use super::world::{World, promotion_request};
use crate::machine::notify::due::notices;
use crate::model::command::signing::{OfferKey, Sign};
use crate::model::command::{Command, CommandResult, Outcome};
use crate::model::config::edit::Edit;
use crate::model::notify::NoticeEvent;
use crate::model::promotion::Kind;
use crate::model::roster::change::RosterChange;
use crate::model::rules::RuleDiff;
use crate::model::scope::Mode;
use crate::model::statement::{ProposalId, Purpose};
use crate::types::position::Hash;
use crate::types::ssh::{PrivateKey, PublicKey, Signature};
use crate::types::time::Millis;

/// Returns a key that depends only on its name. A user's first key has the user's name.
fn key(name: &str) -> PrivateKey {
    PrivateKey::from_seed(Hash::of(name.as_bytes()).0)
}

fn public(name: &str) -> PublicKey {
    key(name).public_key()
}

fn sign_command(request: ProposalId, purpose: Purpose, signature: Signature) -> Command {
    Command::Sign(Sign {
        request,
        purpose,
        signature,
        reason: Some("checked".to_owned()),
        certificate: None,
    })
}

#[track_caller]
fn id_of(response: CommandResult) -> ProposalId {
    match response {
        Ok(Outcome::Promotion { id, .. }) => ProposalId::Promotion(id),
        Ok(Outcome::Rule { id, .. }) => ProposalId::Rule(id),
        other => panic!("{other:?}"),
    }
}

impl World {
    /// Returns a running world whose roster has the keys of these users. The admin `root` must be among them.
    fn signed(users: &[&str]) -> Self {
        let mut world = Self::running(Mode::Approve);
        world.enable_signing(users);
        world
    }

    fn enable_signing(&mut self, users: &[&str]) {
        self.offer_worker_keys();
        for user in users {
            self.propose_as(user, Command::OfferKey(OfferKey { key: public(user) })).unwrap();
        }
        let keys = self.machine.enrollment().offered_keys.clone();
        self.agree(RuleDiff::Roster(RosterChange::Start { keys }), &users[..2]);
    }

    fn signature(&self, key_name: &str, request: ProposalId) -> Signature {
        key(key_name).sign(&self.machine.statement(request, Purpose::Approve).unwrap().0)
    }

    fn submit(&mut self, sender: &str, request: ProposalId, signature: Signature) -> CommandResult {
        self.run_as_user(sender, sign_command(request, Purpose::Approve, signature))
    }

    fn sign(&mut self, user: &str, request: ProposalId) -> CommandResult {
        self.submit(user, request, self.signature(user, request))
    }

    fn sign_for(&mut self, user: &str, request: ProposalId, purpose: Purpose) -> CommandResult {
        let signature = key(user).sign(&self.machine.statement(request, purpose)?.0);
        self.run_as_user(user, sign_command(request, purpose, signature))
    }

    /// Has `root` request a change, and checks that it is applied with the last of these users' signatures.
    #[track_caller]
    fn agree(&mut self, change: RuleDiff, users: &[&str]) {
        let request = id_of(self.propose_rule("root", change));
        for user in users {
            self.sign(user, request).unwrap();
        }
        assert_eq!(self.outcome(request), "applied");
    }

    fn outcome(&self, request: ProposalId) -> String {
        let ProposalId::Rule(id) = request else { panic!("{request} is no rule change") };
        match &self.machine.rules()[&id].state {
            crate::model::rules::RuleState::Waiting => "waiting".to_owned(),
            crate::model::rules::RuleState::Ended(outcome) => outcome.to_string(),
        }
    }

    fn request_switchover(&mut self, to: &str) -> ProposalId {
        id_of(self.run_as_user("root", promotion_request(Kind::Switchover, to, Some("nearer"))))
    }

    #[track_caller]
    fn move_to(&mut self, to: &str, users: [&str; 2]) {
        let request = self.request_switchover(to);
        for user in users {
            self.sign(user, request).unwrap();
        }
        self.advance(Millis::secs(10));
        assert_eq!(self.holder(), Some(to.into()));
    }

    fn departure(&self, user: &str) -> RuleDiff {
        let was = self.machine.cluster().unwrap().config.people.get(&user.into()).cloned();
        RuleDiff::Configuration {
            edits: vec![Edit::Person { id: user.into(), was, becomes: None }],
        }
    }

    /// Returns the text of the latest notice about an event, or nothing.
    fn notice(&self, event: NoticeEvent) -> String {
        let own = notices(&self.machine).into_iter().filter(|it| it.key.event == event);
        let latest = own.max_by_key(|it| it.at.log);
        latest.map(|it| it.summary).unwrap_or_default()
    }

    fn last_refusal(&self) -> &str {
        &self.machine.audit().values().rfind(|entry| entry.action == "refused").unwrap().detail
    }
}
