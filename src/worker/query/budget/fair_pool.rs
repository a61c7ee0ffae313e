//! A semaphore that divides its units fairly among accounts.

use cryptorun_platform::lock;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

/// Units go first to the account that holds the fewest, and among equals to the one that was served longest ago. One
/// account's requests are served in order.
#[derive(Clone)]
pub struct FairPool(Arc<Mutex<State>>);

/// How much of a pool one account may hold.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Share {
    /// For units that are soon returned.
    All,
    /// For units that are held as long as a client likes. After its first grant, an account must leave free half as much
    /// as it holds, so that a newcomer finds room.
    TwoThirds,
}

/// Units that return to their pool when this is dropped.
pub struct Grant {
    pool: FairPool,
    account: Arc<str>,
    units: u64,
}

struct State {
    capacity: u64,
    free: u64,
    share: Share,
    grants: u64,
    accounts: BTreeMap<Arc<str>, Account>,
}

#[derive(Default)]
struct Account {
    held: u64,
    /// The number of the account's last grant.
    last_grant: u64,
    waiting: VecDeque<(u64, oneshot::Sender<Grant>)>,
}

impl FairPool {
    pub fn new(capacity: u64, share: Share) -> Self {
        let state = State { capacity, free: capacity, share, grants: 0, accounts: BTreeMap::new() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Queues a request. Dropping the receiver withdraws it. A request beyond the capacity gets the whole pool.
    pub fn request(&self, account: &Arc<str>, units: u64) -> oneshot::Receiver<Grant> {
        let (to, grant) = oneshot::channel();
        self.update(|state| {
            let waiting = &mut state.accounts.entry(Arc::clone(account)).or_default().waiting;
            waiting.push_back((units.min(state.capacity), to));
        });
        grant
    }

    pub fn waiting_requests(&self, account: &str) -> usize {
        let state = lock(&self.0);
        let waiting = state.accounts.get(account).into_iter().flat_map(|it| &it.waiting);
        waiting.filter(|(_, to)| !to.is_closed()).count()
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let due: Vec<_> = {
            let mut state = lock(&self.0);
            change(&mut state);
            std::iter::from_fn(|| state.take_next()).collect()
        };
        // A grant that no one receives is dropped here, which takes the lock.
        for (account, units, to) in due {
            drop(to.send(Grant { pool: self.clone(), account, units }));
        }
    }
}

impl State {
    fn take_next(&mut self) -> Option<(Arc<str>, u64, oneshot::Sender<Grant>)> {
        self.accounts.retain(|_, account| {
            while account.waiting.pop_front_if(|(_, to)| to.is_closed()).is_some() {}
            account.held > 0 || !account.waiting.is_empty()
        });
        let fits = |account: &Account| {
            let Some((units, _)) = account.waiting.front() else { return false };
            let is_limited = self.share == Share::TwoThirds && account.held > 0;
            units + if is_limited { (account.held + units) / 2 } else { 0 } <= self.free
        };
        let ready = self.accounts.iter_mut().filter(|(_, it)| fits(it));
        let (name, account) = ready.min_by_key(|(_, it)| (it.held, it.last_grant))?;
        let (units, to) = account.waiting.pop_front()?;
        (self.free, self.grants) = (self.free - units, self.grants + 1);
        (account.held, account.last_grant) = (account.held + units, self.grants);
        Some((Arc::clone(name), units, to))
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.pool.update(|state| {
            state.free += self.units;
            state.accounts.entry(Arc::clone(&self.account)).or_default().held -= self.units;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newcomer_is_served_before_a_long_queue() {
        let (pool, ana, ben) = (FairPool::new(1, Share::All), "ana".into(), "ben".into());
        let mut queue: VecDeque<_> = (0..100).map(|_| pool.request(&ana, 1)).collect();
        let mut newcomer = pool.request(&ben, 1);
        assert!(newcomer.try_recv().is_err());
        drop(queue.pop_front());
        let grant = newcomer.try_recv().unwrap();
        assert!(queue[0].try_recv().is_err());
        drop(grant);
        assert!(queue[0].try_recv().is_ok());
    }

    #[test]
    fn one_account_leaves_room_and_withdrawn_requests_cost_nothing() {
        let (pool, ana, ben) = (FairPool::new(90, Share::TwoThirds), "ana".into(), "ben".into());
        let take_all = |account| {
            Vec::from_iter(std::iter::from_fn(|| pool.request(account, 10).try_recv().ok()))
        };
        let (first, second) = (take_all(&ana), take_all(&ben));
        assert_eq!((first.len(), second.len(), pool.waiting_requests("ana")), (6, 2, 0));
        drop((first, second));
        assert!(pool.request(&ana, 1_000).try_recv().is_ok());
        assert!(lock(&pool.0).accounts.is_empty());
    }
}
