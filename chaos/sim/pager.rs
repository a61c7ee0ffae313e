//! Simulated notification drivers: a pager and a phone, which can fail, be slow, or deliver a notification and lose the
//! response.

use crate::stories::Story;
use crate::world::{Theme, World};
use async_trait::async_trait;
use cryptorun_control::drivers::{DeliveryError, NotificationSender};
use cryptorun_core::model::notify::{Driver, EscalationLevel, Notify, OnSilence, Way};
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::types::name::Name;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::NoticeSent;
use std::sync::Arc;
use std::time::Duration;

/// The name of the notification driver that is used first, without delay.
pub(crate) const PAGER: &str = "pager";
/// The name of the notification driver that is used if a request stays unanswered.
pub(crate) const PHONE: &str = "phone";

/// The `on_silence` policy, which accepts fewer approvals when approvers do not respond, does not apply if more rows
/// than this could be lost.
pub(crate) const MAX_LOSS_ROWS: u64 = 1;

/// A notification that was delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeliveredNotice {
    pub at: Duration,
    pub driver: String,
    pub id: String,
    pub text: String,
    pub command: Option<String>,
}

/// Returns the notification settings: two escalation levels in every story and in a quarter of the seeds, and otherwise
/// none.
pub(crate) fn notification_settings(world: &World) -> Notify {
    if world.theme.has_shipped_timers() {
        let driver = Driver {
            way: Way::Pagerduty { url: PAGER.to_owned() },
            bearer_file: None,
            may_refuse: false,
        };
        let ladder = vec![EscalationLevel { after: Millis::ZERO, ring: vec![Name::new(PAGER)] }];
        return Notify { drivers: [(Name::new(PAGER), driver)].into(), ladder };
    }
    let later = match world.theme {
        Theme::Story(_) => Millis::mins(1),
        Theme::All if world.seed() % 4 == 2 => Millis::secs(4),
        _ => return Notify::default(),
    };
    let driver = |name: &str| {
        let way = Way::Command { argv: vec![format!("/{name}")] };
        (Name::new(name), Driver { way, bearer_file: None, may_refuse: false })
    };
    let level = |after, name: &str| EscalationLevel { after, ring: vec![Name::new(name)] };
    Notify {
        drivers: [PAGER, PHONE].map(driver).into(),
        ladder: vec![level(Millis::ZERO, PAGER), level(later, PHONE)],
    }
}

/// Returns the `on_silence` policy, under which one approval suffices after a wait. Set in the `OnSilence` story and in
/// half of the random runs that have notifications.
pub(crate) fn on_silence_policy(world: &World) -> Option<OnSilence> {
    let after = match world.theme {
        Theme::All if world.seed() % 8 == 2 => Millis(400),
        Theme::Story(Story::OnSilence) => Millis::mins(10),
        _ => return None,
    };
    let kinds = vec![Kind::Failover, Kind::Emergency];
    Some(OnSilence { after, kinds, people: 1, max_loss_rows: MAX_LOSS_ROWS })
}

/// One node's notification sender.
pub(crate) struct Pager {
    pub world: Arc<World>,
    pub node: u64,
    pub lifetime_id: u64,
}

#[async_trait]
impl NotificationSender for Pager {
    async fn send(&self, driver: &Driver, notice: &NoticeSent) -> Result<(), DeliveryError> {
        let world = &self.world;
        let name = match &driver.way {
            Way::Command { argv } => argv.concat().trim_start_matches('/').to_owned(),
            _ => PAGER.to_owned(),
        };
        tokio::time::sleep(world.random_ms(5, 400)).await;
        if !world.is_alive(self.node, self.lifetime_id) {
            std::future::pending::<()>().await; // The node has crashed, so it never sees a result.
        }
        let flaky = world.theme == Theme::All;
        if world.state().failing_drivers.contains(&name) || (flaky && world.random_below(4) == 0) {
            world.tally("pager_failed");
            return Err("the pager is unreachable".to_owned().into());
        }
        self.check_not_resent(&name, notice);
        let (at, id) = (world.now(), notice.id.clone());
        world.trace(format_args!("n{} notifies {name}: {id}", self.node));
        world.tally("notified");
        if driver.way.keeps_alerts() {
            world.state().pager_events.push((at, notice.clone()));
        }
        let (text, command) = (notice.text.clone(), notice.command.clone());
        world.state().delivered_notices.push(DeliveredNotice {
            at,
            driver: name,
            id,
            text,
            command,
        });
        if flaky && world.random_below(8) == 0 {
            world.tally("pager_answer_lost");
            return Err("its answer was lost".to_owned().into());
        }
        Ok(())
    }

    /// Does nothing, because neither driver needs reminders.
    async fn remind(
        &self,
        _: &Driver,
        _: &[NoticeSent],
        _: &[NoticeSent],
    ) -> Result<(), DeliveryError> {
        Ok(())
    }
}

impl Pager {
    /// Records a violation if the node resends a notification that its state machine has recorded as delivered.
    fn check_not_resent(&self, driver: &str, notice: &NoticeSent) {
        let node = self.world.node(self.node);
        let Some(handle) = node.filter(|handle| handle.lifetime_id == self.lifetime_id) else {
            return;
        };
        let known = handle.node.with_machine(|machine| {
            machine.receipts().values().any(|receipt| {
                let call = &receipt.call;
                let same = call.driver == *driver && call.notice.to_string() == notice.id;
                same && receipt.failed.is_none()
            })
        });
        if known {
            let text =
                format!("notifies_once: n{} notifies {driver} again: {}", self.node, notice.id);
            self.world.record_violation(text);
        }
    }
}
