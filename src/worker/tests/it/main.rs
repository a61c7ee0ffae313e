//! Tests that run assembled workers for minutes or days of paused time. They are integration tests because those link
//! the optimized library, whereas the unit tests compile it again without optimization.

mod api;
mod assignment;
mod coverage;
mod repairs;
mod residency;
mod tasks;
mod warm_checks;

/// As in the program. Workers make many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
