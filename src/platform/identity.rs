//! SPIFFE identities of processes and users: `spiffe://<trust domain>/cryptorun/<cluster>/<class>/<region>/<id>`.
//!
//! A certificate carries the identity as its URI name. It authenticates the subject but grants no permissions. It
//! includes the cluster, so that staging users are not recognized in production, and the class, so that a worker's
//! certificate cannot be used for Raft.
//!
//! The fields are public. External text becomes an identity only through `FromStr`, which validates it, and `pki`
//! validates again before signing.

use cryptorun_core::model::users::OperatorId;
use std::fmt;
use std::str::FromStr;

/// First path segment of an identity. Other products may share the trust domain.
const PRODUCT: &str = "cryptorun";
/// Maximum length of a whole id, from the SPIFFE specification.
const ID_BYTES_MAX: usize = 2048;
/// Maximum length of one part of an id. Parts are shown to users and used in file names.
const PART_BYTES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IdentityClass {
    Node,
    Worker,
    /// A human user of the CLI.
    Person,
    /// Any other program, such as a metrics scraper or a pipeline.
    Service,
}

impl IdentityClass {
    pub const ALL: [IdentityClass; 4] =
        [IdentityClass::Node, IdentityClass::Worker, IdentityClass::Person, IdentityClass::Service];

    pub fn as_str(self) -> &'static str {
        match self {
            IdentityClass::Node => "node",
            IdentityClass::Worker => "worker",
            IdentityClass::Person => "person",
            IdentityClass::Service => "service",
        }
    }
}

impl fmt::Display for IdentityClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for IdentityClass {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        IdentityClass::ALL
            .into_iter()
            .find(|class| class.as_str() == text)
            .ok_or_else(|| IdentityError::Class { class: text.to_owned() })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpiffeId {
    pub trust_domain: String,
    pub cluster: String,
    pub class: IdentityClass,
    pub region: String,
    pub id: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "'{text}' is not an identity: expected spiffe://<trust domain>/cryptorun/<cluster>/<class>/<region>/<id>"
    )]
    Shape { text: String },
    #[error("identity class '{class}' is unknown: expected node, worker, person or service")]
    Class { class: String },
    #[error("{part} '{text}' of an identity may contain only {allowed}, and at most 64 characters")]
    Part { part: &'static str, text: String, allowed: &'static str },
}

impl SpiffeId {
    /// Returns the name in the cluster's user table, or `None` for a node or a worker.
    pub fn user(&self) -> Option<OperatorId> {
        match self.class {
            IdentityClass::Person => Some(OperatorId(self.id.clone())),
            IdentityClass::Service => Some(OperatorId(format!("service:{}", self.id))),
            IdentityClass::Node | IdentityClass::Worker => None,
        }
    }

    pub fn new(
        trust_domain: &str,
        cluster: &str,
        class: IdentityClass,
        region: &str,
        id: &str,
    ) -> Result<Self, IdentityError> {
        let [trust_domain, cluster, region, id] =
            [trust_domain, cluster, region, id].map(str::to_owned);
        let identity = Self { trust_domain, cluster, class, region, id };
        identity.check().map(|()| identity)
    }

    /// Validates the fields as `FromStr` does. They are public, so they may have been set directly.
    pub fn check(&self) -> Result<(), IdentityError> {
        let lower = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"._-".contains(&b);
        check_part("trust domain", &self.trust_domain, lower, "a-z 0-9 . _ -")?;
        let any = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
        let parts = [("cluster", &self.cluster), ("region", &self.region), ("id", &self.id)];
        parts.iter().try_for_each(|(part, text)| check_part(part, text, any, "A-Z a-z 0-9 . _ -"))
    }
}

fn check_part(
    part: &'static str,
    text: &str,
    is_allowed: fn(u8) -> bool,
    allowed: &'static str,
) -> Result<(), IdentityError> {
    // Reject `.` and `..` to prevent path traversal.
    let is_name = !matches!(text, "" | "." | "..") && text.len() <= PART_BYTES_MAX;
    let error = || IdentityError::Part { part, text: text.to_owned(), allowed };
    (is_name && text.bytes().all(is_allowed)).then_some(()).ok_or_else(error)
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { trust_domain, cluster, class, region, id } = self;
        write!(f, "spiffe://{trust_domain}/{PRODUCT}/{cluster}/{class}/{region}/{id}")
    }
}

impl FromStr for SpiffeId {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let shape = || IdentityError::Shape { text: text.chars().take(200).collect() };
        if text.len() > ID_BYTES_MAX {
            return Err(shape());
        }
        let rest = text.strip_prefix("spiffe://").ok_or_else(shape)?;
        let parts: Vec<&str> = rest.split('/').collect();
        let [trust_domain, PRODUCT, cluster, class, region, id] = parts[..] else {
            return Err(shape());
        };
        Self::new(trust_domain, cluster, class.parse()?, region, id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_round_trips_through_text() {
        for class in IdentityClass::ALL {
            let id = SpiffeId::new("trading.example", "prod", class, "us-east-1", "n1").unwrap();
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        let ana = "spiffe://trading.example/cryptorun/prod/person/eu-west-1/ana";
        assert_eq!(ana.parse::<SpiffeId>().unwrap().class, IdentityClass::Person);
    }

    #[test]
    fn malformed_ids_are_rejected() {
        for text in [
            "",
            "spiffe://td/cryptorun/prod/node/us-east-1",
            "spiffe://td/cryptorun/prod/node/us-east-1/n1/more",
            "spiffe://td/other/prod/node/us-east-1/n1",
            "https://td/cryptorun/prod/node/us-east-1/n1",
            "spiffe://TD/cryptorun/prod/node/us-east-1/n1",
            "spiffe://td/cryptorun/prod/operator/us-east-1/n1",
            "spiffe://td/cryptorun/prod/node/../n1",
            "spiffe://td/cryptorun//node/us-east-1/n1",
            "spiffe://td/cryptorun/prod/node/us-east-1/n%31",
            "spiffe://td:8443/cryptorun/prod/node/us-east-1/n1",
            "spiffe://td/cryptorun/prod/node/us-east-1/n1?x=1",
        ] {
            assert!(text.parse::<SpiffeId>().is_err(), "accepted {text:?}");
        }
    }
}
