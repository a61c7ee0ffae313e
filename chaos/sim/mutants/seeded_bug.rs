//! Runtime switch for the deliberate bugs that `chaos/sim/mutants/build` patches into a test-only copy of the tree.
//!
//! A patched line misbehaves only while its bug is enabled by name. The simulator enables a bug for one thread, and
//! `CRYPTORUN_SEEDED_BUG` enables one for a whole process.

use std::cell::Cell;
use std::sync::LazyLock;

static PROCESS_BUG: LazyLock<String> =
    LazyLock::new(|| std::env::var("CRYPTORUN_SEEDED_BUG").unwrap_or_default());

thread_local! {
    static ASKED: Cell<&'static str> = const { Cell::new("") };
    static APPLIED: Cell<u64> = const { Cell::new(0) };
}

/// Returns whether the named bug is enabled on this thread or in this process.
#[inline]
pub fn is(name: &str) -> bool {
    ASKED.with(|asked| asked.get() == name) || *PROCESS_BUG == name
}

/// Enables the named bug on this thread. An empty name disables it.
pub fn ask_for(name: &'static str) {
    ASKED.with(|asked| asked.set(name));
}

/// Returns `true` on every 500th call on this thread. Makes `apply` depend on process-local state, which a replica must
/// never do.
pub fn applied_before() -> bool {
    APPLIED.with(|applied| {
        applied.set(applied.get() + 1);
        applied.get() % 500 == 0
    })
}
