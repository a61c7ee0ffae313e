//! Bugs on purpose, in a copy of the tree that nobody installs (`chaos/sim/mutants/build`).
//!
//! Lines that the patches beside this file put into the copy behave wrongly while the simulator asks for
//! it by their name, on the thread that asked. `CRYPTORUN_SEEDED_BUG` names a bug for a whole process.

use std::cell::Cell;
use std::sync::LazyLock;

static OF_PROCESS: LazyLock<String> =
    LazyLock::new(|| std::env::var("CRYPTORUN_SEEDED_BUG").unwrap_or_default());

thread_local! {
    static ASKED: Cell<&'static str> = const { Cell::new("") };
    static APPLIED: Cell<u64> = const { Cell::new(0) };
}

/// Whether this bug was asked for on this thread or in this process.
#[inline]
pub fn is(name: &str) -> bool {
    ASKED.with(|asked| asked.get() == name) || *OF_PROCESS == name
}

/// From now on this thread runs with that bug; an empty name ends it.
pub fn ask_for(name: &'static str) {
    ASKED.with(|asked| asked.set(name));
}

/// What no replica may ask: whether this process applied a certain number of entries before.
pub fn applied_before() -> bool {
    APPLIED.with(|applied| {
        applied.set(applied.get() + 1);
        applied.get() % 500 == 0
    })
}
