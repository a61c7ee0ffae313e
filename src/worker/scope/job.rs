//! Background tasks that a worker starts and stops together.

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

/// A task that runs until its token is cancelled.
pub type Job = Box<dyn FnOnce(CancellationToken) -> BoxFuture<'static, ()> + Send>;

/// Boxes a task and pairs it with its name.
pub(crate) fn job<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    run: impl FnOnce(CancellationToken) -> F + Send + 'static,
) -> (&'static str, Job) {
    (name, Box::new(|stop| Box::pin(run(stop))))
}
