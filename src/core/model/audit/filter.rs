//! Filtering of audit entries by actor, subject, text and time.

use super::AuditEntry;
use crate::model::session::split_worker_name;
use crate::model::statement::ProposalId;
use crate::model::users::Actor;
use crate::types::time::WallTime;

/// Criteria for audit entries. An entry must meet every criterion that is set, so an empty filter matches all entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// The actor of the entry.
    pub by: Option<Actor>,
    /// An object that the entry's subject or detail names, such as `P-7` or `warm/global`.
    pub mentioned_object: Option<String>,
    /// Words that must all occur in the actor, action, subject or detail, in any letter case. An id such as `P-1`
    /// must occur whole.
    pub search: Option<String>,
    /// The earliest time, inclusive.
    pub since: Option<WallTime>,
    /// The latest time, inclusive.
    pub until: Option<WallTime>,
}

impl AuditFilter {
    /// Returns whether no criterion is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn matches(&self, entry: &AuditEntry) -> bool {
        self.by.as_ref().is_none_or(|by| actor_matches(by, &entry.actor))
            && self.mentioned_object.as_ref().is_none_or(|about| entry.mentions(about))
            && self.since.is_none_or(|since| entry.at.wall >= since)
            && self.until.is_none_or(|until| entry.at.wall <= until)
            && self.search.as_ref().is_none_or(|words| entry.contains_all(words))
    }
}

/// Returns whether the identity that a user typed refers to `actor`. User names are compared case-insensitively.
fn actor_matches(typed: &Actor, actor: &Actor) -> bool {
    match (typed, actor) {
        (Actor::Person(typed), Actor::Person(id)) => typed.0.eq_ignore_ascii_case(&id.0),
        // A worker id without a region matches that id in every region.
        (Actor::Worker(typed), Actor::Worker(name)) => {
            typed == name || split_worker_name(name).1 == typed
        }
        _ => typed == actor,
    }
}

impl AuditEntry {
    fn contains_all(&self, words: &str) -> bool {
        let Self { actor, action, subject, detail, .. } = self;
        let text = format!("{actor} {action} {subject} {detail}").to_lowercase();
        words.to_lowercase().split_whitespace().all(|word| {
            let id = word.to_uppercase();
            let is_id = id.contains('-') && id.parse::<ProposalId>().is_ok();
            if is_id { self.mentions(&id) } else { text.contains(word) }
        })
    }

    /// Returns whether `object` is the entry's subject, or one of several such as in `warm/global P-7`.
    pub fn has_subject(&self, object: &str) -> bool {
        self.subject == object || self.subject.split(' ').any(|word| word == object)
    }

    /// Returns whether `object` is a subject of the entry, or occurs as a whole word in its detail.
    pub fn mentions(&self, object: &str) -> bool {
        let inside = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '/' | '.');
        self.has_subject(object)
            || self
                .detail
                .split(|c: char| !inside(c))
                .any(|word| word.trim_end_matches('.') == object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::position::Hash;
    use crate::types::time::{LogTime, Stamp};

    fn entry(subject: &str, detail: &str) -> AuditEntry {
        AuditEntry {
            seq: 1,
            index: 1,
            at: Stamp { log: LogTime(0), wall: WallTime(1000) },
            actor: Actor::Person("ana".into()),
            via: None,
            action: "refused".to_owned(),
            subject: subject.to_owned(),
            detail: detail.to_owned(),
            hash: Hash::ZERO,
        }
    }

    #[test]
    fn promotion_id_matches_only_as_a_whole_word() {
        for (subject, detail) in [
            ("P-7", ""),
            ("warm/global P-7", ""),
            ("warm/global", "moving: warm/global is being moved by P-7"),
            ("P-3", "by P-7"),
            ("P-3", "see P-7."),
        ] {
            assert!(entry(subject, detail).mentions("P-7"), "{subject}: {detail}");
            assert!(entry(subject, detail).contains_all("ana p-7"), "{subject}: {detail}");
        }
        for (subject, detail) in [("P-71", ""), ("P-3", "by P-71"), ("P-3", "P-7-old XP-7")] {
            assert!(!entry(subject, detail).mentions("P-7"), "{subject}: {detail}");
            assert!(!entry(subject, detail).contains_all("ana p-7"), "{subject}: {detail}");
        }
    }

    #[test]
    fn search_needs_every_word_in_any_field_and_case() {
        let entry = entry("P-7", "Disk FULL in Zürich");
        let finds = |words: &str| {
            AuditFilter { search: Some(words.into()), ..AuditFilter::default() }.matches(&entry)
        };
        assert!(finds(" full  ZÜR ") && finds("Ana refused p-7"));
        assert!(!finds("full ben"));
    }

    #[test]
    fn entry_must_meet_every_criterion() {
        let entry = entry("P-7", "");
        let ana = AuditFilter { by: Some("ana".parse().unwrap()), ..AuditFilter::default() };
        assert!(ana.matches(&entry) && !ana.is_empty() && AuditFilter::default().matches(&entry));
        assert!(
            AuditFilter { by: Some("Ana".parse().unwrap()), ..AuditFilter::default() }
                .matches(&entry)
        );
        assert!(
            !AuditFilter { mentioned_object: Some("P-8".to_owned()), ..ana.clone() }
                .matches(&entry)
        );
        let at = |ms| Some(WallTime(ms));
        assert!(AuditFilter { since: at(1000), until: at(1000), ..ana.clone() }.matches(&entry));
        assert!(!AuditFilter { since: at(1001), ..ana.clone() }.matches(&entry));
        assert!(!AuditFilter { until: at(999), ..ana }.matches(&entry));
    }
}
