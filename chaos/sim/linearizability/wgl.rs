//! The Wing, Gong and Lowe algorithm: searches for a linearization of one register's history.
//!
//! It uses only call times, return times and values, never the order that the server reports. Visited states (the set
//! of linearized operations and the register's value) are cached by Zobrist hash.
//!
//! An operation with an unknown outcome is treated as returning at infinity, and may never have happened. Such a write
//! is dropped beforehand if no read saw its value, which cannot change the verdict because values are unique.

use crate::history::{Operation, OperationKind};
use std::collections::{BTreeMap, HashSet};

/// The number of steps after which the search gives up without a verdict.
pub const STEPS_MAX: u64 = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    NotLinearizable,
    /// The search exceeded [`STEPS_MAX`].
    GaveUp,
}

#[derive(Clone, Copy)]
struct Node {
    operation: usize,
    /// For a call, the list index of its return. `None` for a return.
    return_index: Option<usize>,
    prev: usize,
    next: usize,
}

/// Checks whether one register's history is linearizable.
pub fn check(history: &[Operation]) -> Verdict {
    let read: HashSet<&str> = history
        .iter()
        .filter_map(|operation| match &operation.kind {
            OperationKind::Read { value } => value.as_deref(),
            OperationKind::Write { .. } => None,
        })
        .collect();
    let kept: Vec<&Operation> = history
        .iter()
        .filter(|operation| match (&operation.kind, operation.returned) {
            (OperationKind::Write { value }, None) => read.contains(value.as_str()),
            (OperationKind::Read { .. }, None) => false,
            (_, Some(_)) => true,
        })
        .collect();
    Search::new(&kept).run()
}

struct Search {
    /// A doubly linked list of calls and returns in time order. Index 0 is the head sentinel.
    list: Vec<Node>,
    /// For each operation, the id of the value that it writes, or `None` if it is a read. `reads` uses the same ids,
    /// with 0 for an unset register.
    writes: Vec<Option<u32>>,
    reads: Vec<u32>,
    has_returned: Vec<bool>,
    zobrist_keys: Vec<u128>,
}

impl Search {
    fn new(kept: &[&Operation]) -> Self {
        let mut numbers: BTreeMap<String, u32> = BTreeMap::new();
        let mut number = |value: &str| -> u32 {
            let next = u32::try_from(numbers.len()).unwrap_or(u32::MAX) + 1;
            *numbers.entry(value.to_owned()).or_insert(next)
        };
        let (mut writes, mut reads, mut has_returned) = (Vec::new(), Vec::new(), Vec::new());
        let mut events = Vec::new();
        for (n, operation) in kept.iter().enumerate() {
            let (write, value) = match &operation.kind {
                OperationKind::Write { value } => (Some(number(value)), 0),
                OperationKind::Read { value } => (None, value.as_deref().map_or(0, &mut number)),
            };
            writes.push(write);
            reads.push(value);
            has_returned.push(operation.returned.is_some());
            let returned = operation.returned.map_or(u128::MAX, |at| at.as_nanos());
            // At equal times, calls sort before returns, so that the operations count as concurrent.
            events.push((operation.called.as_nanos(), 0, n));
            events.push((returned, 1, n));
        }
        events.sort_unstable();
        let head = Node { operation: usize::MAX, return_index: None, prev: 0, next: 1 };
        let mut list = vec![head];
        let mut calls: BTreeMap<usize, usize> = BTreeMap::new();
        for (at, (_, kind, operation)) in events.iter().enumerate() {
            let at = at + 1;
            if *kind == 0 {
                calls.insert(*operation, at);
            } else if let Some(call) = calls.get(operation).copied() {
                let node: &mut Node = &mut list[call];
                node.return_index = Some(at);
            }
            list.push(Node {
                operation: *operation,
                return_index: None,
                prev: at - 1,
                next: at + 1,
            });
        }
        if let Some(last) = list.last_mut() {
            last.next = 0;
        }
        let mut seed = 0x0123_4567_89AB_CDEF_u64;
        let mut draw = || {
            seed = seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let mut z = seed;
            z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
            z ^ (z >> 31)
        };
        let zobrist_keys =
            kept.iter().map(|_| u128::from(draw()) << 64 | u128::from(draw())).collect();
        Self { list, writes, reads, has_returned, zobrist_keys }
    }

    fn run(mut self) -> Verdict {
        let mut done: Vec<(usize, u32)> = Vec::new();
        let mut visited: HashSet<(u128, u32)> = HashSet::new();
        let (mut value, mut hash, mut steps) = (0_u32, 0_u128, 0_u64);
        let mut at = self.list[0].next;
        while at != 0 {
            steps += 1;
            if steps > STEPS_MAX {
                return Verdict::GaveUp;
            }
            let Node { operation, return_index, next, .. } = self.list[at];
            if return_index.is_some() {
                let after = match self.writes[operation] {
                    Some(written) => Some(written),
                    None => (self.reads[operation] == value).then_some(value),
                };
                let with = hash ^ self.zobrist_keys[operation];
                if let Some(after) = after
                    && visited.insert((with, after))
                {
                    done.push((at, value));
                    (value, hash) = (after, with);
                    self.unlink(at);
                    at = self.list[0].next;
                } else {
                    at = next;
                }
                continue;
            }
            if !self.has_returned[operation] {
                return Verdict::Linearizable; // The remaining operations have unknown outcomes, so they need not have happened.
            }
            let Some((call, before)) = done.pop() else { return Verdict::NotLinearizable };
            hash ^= self.zobrist_keys[self.list[call].operation];
            value = before;
            self.relink(call);
            at = self.list[call].next;
        }
        Verdict::Linearizable
    }

    fn unlink(&mut self, call: usize) {
        for at in [Some(call), self.list[call].return_index].into_iter().flatten() {
            let Node { prev, next, .. } = self.list[at];
            self.list[prev].next = next;
            if next != 0 {
                self.list[next].prev = prev;
            }
        }
    }

    fn relink(&mut self, call: usize) {
        for at in [self.list[call].return_index, Some(call)].into_iter().flatten() {
            let Node { prev, next, .. } = self.list[at];
            self.list[prev].next = at;
            if next != 0 {
                self.list[next].prev = at;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn op(client: u64, called: u64, returned: Option<u64>, kind: OperationKind) -> Operation {
        let (called, returned) =
            (Duration::from_millis(called), returned.map(Duration::from_millis));
        Operation { client, register: 0, called, returned, kind, index: None }
    }

    fn write(value: &str) -> OperationKind {
        OperationKind::Write { value: value.to_owned() }
    }

    fn read(value: &str) -> OperationKind {
        OperationKind::Read { value: (!value.is_empty()).then(|| value.to_owned()) }
    }

    #[test]
    fn overlapping_operations_may_take_effect_in_any_order() {
        let history = [
            op(1, 0, Some(10), write("a")),
            op(2, 5, Some(15), write("b")),
            op(3, 12, Some(20), read("a")),
        ];
        assert_eq!(check(&history), Verdict::Linearizable);
    }

    #[test]
    fn stale_read_is_not_linearizable() {
        let history = [
            op(1, 0, Some(10), write("a")),
            op(1, 11, Some(15), write("b")),
            op(2, 16, Some(20), read("a")),
        ];
        assert_eq!(check(&history), Verdict::NotLinearizable);
        let nothing = [op(1, 0, Some(10), write("a")), op(2, 16, Some(20), read(""))];
        assert_eq!(check(&nothing), Verdict::NotLinearizable);
    }

    #[test]
    fn an_unknown_write_may_happen_late_once_or_never() {
        let unknown = op(1, 0, None, write("a"));
        let late = [unknown.clone(), op(2, 50, Some(60), read("")), op(2, 70, Some(80), read("a"))];
        assert_eq!(check(&late), Verdict::Linearizable);
        assert_eq!(check(&[unknown.clone(), op(2, 50, Some(60), read(""))]), Verdict::Linearizable);
        let back_again = [
            unknown,
            op(2, 50, Some(60), read("a")),
            op(3, 70, Some(80), write("b")),
            op(2, 90, Some(95), read("a")),
        ];
        assert_eq!(check(&back_again), Verdict::NotLinearizable);
    }

    #[test]
    fn read_of_unwritten_value_is_not_linearizable() {
        assert_eq!(check(&[op(1, 0, Some(5), read("x"))]), Verdict::NotLinearizable);
    }

    #[test]
    fn long_concurrent_history_fits_the_step_budget() {
        let mut history = Vec::new();
        for n in 0..4000_u64 {
            let (client, at) = (n % 6, n * 3);
            // Each operation overlaps those of the neighbouring clients.
            let what =
                if n % 2 == 0 { write(&format!("v{n}")) } else { read(&format!("v{}", n - 1)) };
            history.push(op(client, at, Some(at + 5), what));
        }
        assert_eq!(check(&history), Verdict::Linearizable);
        history.push(op(1, 13_000, Some(13_001), read("v100")));
        assert_eq!(check(&history), Verdict::NotLinearizable);
    }
}
