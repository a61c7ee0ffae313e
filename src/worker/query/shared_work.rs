//! Lets readers that need the same value at about the same time compute it once.

use super::QueryError;
use cryptorun_platform::lock;
use futures_util::future::{BoxFuture, FutureExt, Shared};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

type SharedResult<V> = Shared<BoxFuture<'static, Result<Arc<V>, Arc<QueryError>>>>;

/// The last `KEPT` values that were used or are being computed, the least recently used first.
pub struct SharedWork<K, V, const KEPT: usize>(Mutex<VecDeque<(K, SharedResult<V>)>>);

impl<K, V, const KEPT: usize> Default for SharedWork<K, V, KEPT> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: PartialEq, V: Send + Sync + 'static, const KEPT: usize> SharedWork<K, V, KEPT> {
    /// Returns a key's value, and calls `compute` only if no other reader has. A failure is not kept.
    pub async fn get<F>(
        &self,
        key: K,
        compute: impl FnOnce() -> F,
    ) -> Result<Arc<V>, Arc<QueryError>>
    where
        F: Future<Output = Result<V, QueryError>> + Send + 'static,
    {
        let result = {
            let mut values = lock(&self.0);
            let is_usable = |it: &SharedResult<V>| it.peek().is_none_or(Result::is_ok);
            let known = values.iter().rposition(|it| it.0 == key && is_usable(&it.1));
            let result = known.and_then(|at| values.remove(at)).map_or_else(
                || compute().map(|it| it.map(Arc::new).map_err(Arc::new)).boxed().shared(),
                |(_, result)| result,
            );
            if values.len() >= KEPT {
                values.pop_front();
            }
            values.push_back((key, result.clone()));
            result
        };
        result.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn value_is_computed_once_unless_it_failed_or_was_evicted() {
        let (work, runs) = (SharedWork::<u8, u8, 2>::default(), Cell::new(0));
        let get = |key| {
            let runs = &runs;
            work.get(key, move || {
                runs.set(runs.get() + 1);
                async move { if key == 0 { Err(QueryError::Stopped) } else { Ok(key) } }
            })
        };
        let values = futures_util::future::join_all([1; 100].map(get)).await;
        assert!(values.iter().all(|it| **it.as_ref().unwrap() == 1));
        assert_eq!(runs.get(), 1);
        for (key, expected_runs) in [(0, 2), (0, 3), (1, 4), (1, 4)] {
            assert_eq!((get(key).await.is_ok(), runs.get()), (key > 0, expected_runs));
        }
    }
}
