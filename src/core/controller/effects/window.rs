//! Remembers when each effect was present, so that a short recovery does not reset it.
//!
//! An effect is past a limit once it has been present for that long within three times as long.

use super::{Effect, EffectKind};
use crate::model::scope::{Scope, ScopeId};
use crate::types::time::{Millis, WINDOW_FACTOR};
use std::collections::BTreeMap;
use std::ops::Range;

/// The window of the longest limit.
const KEPT: Millis = Millis(WINDOW_FACTOR * super::REPAIR_TIME.0);

/// The observations of one node while it had a quorum. Every node keeps them, so a change of leader loses none.
#[derive(Clone, Debug, Default)]
pub struct EffectWindows {
    /// The time of the last observation, on a clock that counts only observed time.
    now_ms: u64,
    windows: BTreeMap<(ScopeId, EffectKind), Window>,
}

#[derive(Clone, Debug, Default)]
struct Window {
    /// The times at which the effect was present, oldest first.
    spells_ms: Vec<Range<u64>>,
    current: Option<Spell>,
    assignment_version: u64,
}

/// An effect's current, unbroken presence.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Spell {
    pub observed: Millis,
    /// The effect's duration at the next observation. It gives the age of a copy that is no longer reported.
    pub lasting: Millis,
    /// The last part of `observed` in which the measure was unknown.
    pub unknown: Millis,
}

impl EffectWindows {
    /// Adds an observation of all current effects.
    pub fn observe(&mut self, effects: &[Effect<'_>], elapsed: Millis) {
        self.now_ms += elapsed.0;
        let now = self.now_ms;
        let mut before = BTreeMap::new();
        for (key, window) in &mut self.windows {
            if let Some((spell, span)) = window.current.take().zip(window.spells_ms.last_mut()) {
                span.end = now;
                before.insert(key.clone(), spell);
            }
        }
        for Effect { scope, kind, lasting, is_unknown, .. } in effects {
            let key = (scope.id.clone(), kind.clone());
            let (before, window) = (before.get(&key), self.windows.entry(key).or_default());
            if !window.applies_to(scope, kind) {
                window.spells_ms.drain(..window.spells_ms.len() - usize::from(before.is_some()));
            }
            window.assignment_version = scope.assignment_version;
            window.spells_ms.extend(before.is_none().then_some(now..now));
            let longer = |span: Millis| Millis(span.0 + elapsed.0);
            window.current = Some(Spell {
                observed: before.map(|it| longer(it.observed)).unwrap_or_default(),
                lasting: longer(*lasting),
                unknown: before
                    .filter(|_| *is_unknown)
                    .map(|it| longer(it.unknown))
                    .unwrap_or_default(),
            });
        }
        self.windows.retain(|_, it| {
            it.spells_ms.retain(|spell| now - spell.end < KEPT.0);
            !it.spells_ms.is_empty()
        });
    }

    /// Forgets the past effects on the scopes of an incident that has ended.
    pub fn forget(&mut self, scopes: &[ScopeId]) {
        self.windows.retain(|(scope, _), it| it.current.is_some() || !scopes.contains(scope));
    }

    pub(super) fn spell(&self, scope: &Scope, kind: &EffectKind) -> Spell {
        self.window(scope, kind).and_then(|it| it.current).unwrap_or_default()
    }

    /// Returns the longest pause of an effect that is past `limit` only together with its earlier spells.
    pub(super) fn intermittent_pause(
        &self,
        scope: &Scope,
        kind: &EffectKind,
        limit: Millis,
    ) -> Option<Millis> {
        let window = self.window(scope, kind).filter(|it| it.applies_to(scope, kind))?;
        let start = self.now_ms.saturating_sub(WINDOW_FACTOR * limit.0);
        let spells = &window.spells_ms[window.spells_ms.partition_point(|it| it.end <= start)..];
        let total: u64 = spells.iter().map(|it| it.end - it.start.max(start)).sum();
        let pauses = spells.windows(2).map(|two| Millis(two[1].start - two[0].end));
        pauses
            .max()
            .filter(|_| total >= limit.0 && window.current.is_some_and(|it| it.observed < limit))
    }

    fn window(&self, scope: &Scope, kind: &EffectKind) -> Option<&Window> {
        self.windows.get(&(scope.id.clone(), kind.clone()))
    }
}

impl Window {
    /// Returns `false` if the spells are the faults of an earlier holder.
    fn applies_to(&self, scope: &Scope, kind: &EffectKind) -> bool {
        !matches!(kind, EffectKind::NoWriter | EffectKind::Withheld)
            || self.assignment_version == scope.assignment_version
    }
}
