//! Filtering of audit entries by actor, subject, text and time.

use super::AuditEntry;
use crate::model::session::worker_named;
use crate::model::users::Actor;
use crate::types::time::WallTime;

/// Criteria for audit entries. An entry must meet every criterion that is set, so an empty filter matches all entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// The actor of the entry.
    pub by: Option<Actor>,
    /// An object that the entry's subject or detail names, such as `P-7` or `warm/global`.
    pub about: Option<String>,
    /// Words that must all occur in the actor, action, subject or detail, in any letter case.
    pub search: Option<String>,
    /// The earliest time, inclusive.
    pub since: Option<WallTime>,
    /// The latest time, inclusive.
    pub until: Option<WallTime>,
}

impl Filter {
    /// Returns whether no criterion is set.
    pub fn is_open(&self) -> bool {
        *self == Self::default()
    }

    pub fn takes(&self, entry: &AuditEntry) -> bool {
        self.by.as_ref().is_none_or(|by| means(by, &entry.actor))
            && self.about.as_ref().is_none_or(|about| entry.names(about))
            && self.since.is_none_or(|since| entry.at.wall >= since)
            && self.until.is_none_or(|until| entry.at.wall <= until)
            && self.search.as_ref().is_none_or(|words| entry.contains_all(words))
    }
}

/// Returns whether the identity that a user typed refers to `actor`. User names are compared case-insensitively.
fn means(typed: &Actor, actor: &Actor) -> bool {
    match (typed, actor) {
        (Actor::Person(typed), Actor::Person(id)) => typed.0.eq_ignore_ascii_case(&id.0),
        // A worker id without a region matches that id in every region.
        (Actor::Worker(typed), Actor::Worker(name)) => {
            typed == name || worker_named(name).1 == typed
        }
        _ => typed == actor,
    }
}

impl AuditEntry {
    fn contains_all(&self, words: &str) -> bool {
        let Self { actor, action, subject, detail, .. } = self;
        let text = format!("{actor} {action} {subject} {detail}").to_lowercase();
        words.to_lowercase().split_whitespace().all(|word| text.contains(word))
    }

    /// Returns whether `object` is the entry's subject, or one of several such as in `warm/global P-7`.
    pub fn is_about(&self, what: &str) -> bool {
        self.subject == what || self.subject.split(' ').any(|word| word == what)
    }

    /// Returns whether `object` is a subject of the entry, or occurs as a whole word in its detail.
    pub fn names(&self, what: &str) -> bool {
        let inside = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '/' | '.');
        self.is_about(what)
            || self
                .detail
                .split(|c: char| !inside(c))
                .any(|word| word.trim_end_matches('.') == what)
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
    fn a_promotion_is_named_as_a_word_and_not_as_the_beginning_of_another() {
        for (subject, detail) in [
            ("P-7", ""),
            ("warm/global P-7", ""),
            ("warm/global", "moving: warm/global is being moved by P-7"),
            ("P-3", "by P-7"),
            ("P-3", "see P-7."),
        ] {
            assert!(entry(subject, detail).names("P-7"), "{subject}: {detail}");
        }
        for (subject, detail) in [("P-71", ""), ("P-3", "by P-71"), ("P-3", "P-7-old XP-7")] {
            assert!(!entry(subject, detail).names("P-7"), "{subject}: {detail}");
        }
    }

    #[test]
    fn search_needs_every_word_in_any_field_and_case() {
        let entry = entry("P-7", "Disk FULL in Zürich");
        let finds =
            |words: &str| Filter { search: Some(words.into()), ..Filter::default() }.takes(&entry);
        assert!(finds(" full  ZÜR ") && finds("Ana refused p-7"));
        assert!(!finds("full ben"));
    }

    #[test]
    fn everything_that_is_given_has_to_hold() {
        let entry = entry("P-7", "");
        let ana = Filter { by: Some("ana".parse().unwrap()), ..Filter::default() };
        assert!(ana.takes(&entry) && !ana.is_open() && Filter::default().takes(&entry));
        assert!(Filter { by: Some("Ana".parse().unwrap()), ..Filter::default() }.takes(&entry));
        assert!(!Filter { about: Some("P-8".to_owned()), ..ana.clone() }.takes(&entry));
        let at = |ms| Some(WallTime(ms));
        assert!(Filter { since: at(1000), until: at(1000), ..ana.clone() }.takes(&entry));
        assert!(!Filter { since: at(1001), ..ana.clone() }.takes(&entry));
        assert!(!Filter { until: at(999), ..ana }.takes(&entry));
    }
}
