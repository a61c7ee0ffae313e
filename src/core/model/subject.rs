//! The subjects of incidents.

use crate::model::config::market::VENUES;
use crate::model::promotion::PromotionId;
use crate::model::rules::RuleId;
use crate::model::scope::ScopeId;
use crate::types::name::Name;
use crate::types::region::RegionName;
use std::fmt;

/// The object of an incident. It stays the same when the diagnosis changes.
///
/// Its text is a stored format: the key of the incident's record, and of its alert at a pager.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Region(RegionName),
    Venue(String),
    Scope(ScopeId),
    Promotion(PromotionId),
    Drill(RuleId),
    /// The link between two regions, in alphabetical order.
    Link(RegionName, RegionName),
    /// A worker's region and id.
    Worker(String),
    Cluster(ClusterPart),
    /// A fault that belongs to none of the above, such as `clock_bad eu-west-1`.
    Other(String),
}

/// A subject that concerns all regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterPart {
    History,
    NodeDisks,
    Restore,
    Roster,
    Certificates,
    DiskSpace,
    Backups,
    Pager,
}

const CLUSTER_PARTS: [(ClusterPart, &str); 8] = [
    (ClusterPart::History, "cluster history"),
    (ClusterPart::NodeDisks, "node disks"),
    (ClusterPart::Restore, "restore"),
    (ClusterPart::Roster, "roster"),
    (ClusterPart::Certificates, "certificates"),
    (ClusterPart::DiskSpace, "disk space"),
    (ClusterPart::Backups, "backups"),
    (ClusterPart::Pager, "pager"),
];

impl Subject {
    pub fn key(&self) -> Name {
        Name::new(self.to_string())
    }

    /// Decodes a key. `is_region` knows the cluster's regions, whose names users choose freely.
    pub fn from_key(key: &str, is_region: impl Fn(&str) -> bool) -> Self {
        if is_region(key) {
            return Self::Region(key.into());
        }
        let part = CLUSTER_PARTS.into_iter().find(|it| it.1 == key);
        let known = (part.map(|it| Self::Cluster(it.0)))
            .or_else(|| VENUES.contains(&key).then(|| Self::Venue(key.to_owned())))
            .or_else(|| key.parse().ok().map(Self::Scope))
            .or_else(|| key.parse().ok().map(Self::Promotion))
            .or_else(|| key.parse().ok().map(Self::Drill));
        known.unwrap_or_else(|| match key.split(' ').collect::<Vec<_>>()[..] {
            ["link", a, b] => Self::Link(a.into(), b.into()),
            ["worker", name] => Self::Worker(name.to_owned()),
            _ => Self::Other(key.to_owned()),
        })
    }

    pub fn region(&self) -> Option<&RegionName> {
        match self {
            Self::Region(region) => Some(region),
            _ => None,
        }
    }
}

impl From<&RegionName> for Subject {
    fn from(region: &RegionName) -> Self {
        Self::Region(region.clone())
    }
}

impl From<ClusterPart> for Subject {
    fn from(part: ClusterPart) -> Self {
        Self::Cluster(part)
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Region(region) => region.fmt(f),
            Self::Venue(text) | Self::Other(text) => text.fmt(f),
            Self::Scope(scope) => scope.fmt(f),
            Self::Promotion(id) => id.fmt(f),
            Self::Drill(id) => id.fmt(f),
            Self::Link(a, b) => write!(f, "link {a} {b}"),
            Self::Worker(name) => write!(f, "worker {name}"),
            Self::Cluster(part) => {
                CLUSTER_PARTS.iter().filter(|it| it.0 == *part).try_for_each(|it| it.1.fmt(f))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_decodes_to_its_subject() {
        let subjects = [
            Subject::Region("eu-west-1".into()),
            Subject::Venue("kraken".into()),
            Subject::Scope("app/scanner".parse().unwrap()),
            Subject::Promotion(PromotionId(3)),
            Subject::Drill(RuleId(3)),
            Subject::Link("a".into(), "b".into()),
            Subject::Worker("a/w1".into()),
            Subject::Other("clock_bad a".into()),
        ];
        for subject in subjects.into_iter().chain(CLUSTER_PARTS.map(|it| it.0.into())) {
            assert_eq!(Subject::from_key(&subject.key(), |it| it == "eu-west-1"), subject);
        }
    }
}
