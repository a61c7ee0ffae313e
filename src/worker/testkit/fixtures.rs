//! Sample tokens, identities and directives.

use crate::testkit::{EAST, warm};
use cryptorun_client::session::state::KnownPeople;
use cryptorun_core::controller::directive::{Directive, Want};
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::model::scope::{Epoch, Tier};
use cryptorun_core::model::users::{Grant, OperatorId, PeopleTable, Person, Role};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Stamp;
use cryptorun_core::types::token::Token;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};

pub fn token(epoch: u64) -> Token {
    Token { incarnation: 0, epoch }
}

pub fn epoch_of(epoch: u64, region: &str, start: Position) -> Epoch {
    Epoch {
        token: token(epoch),
        region: region.into(),
        start,
        at: Stamp::default(),
        promotion: None,
    }
}

/// Returns an identity in the east region.
pub fn id(class: IdentityClass, name: &str) -> SpiffeId {
    SpiffeId::new("test.example", "trial", class, EAST, name).unwrap()
}

/// Returns a user table of readers, each optionally limited to one tier.
pub fn user_table(version: u64, readers: &[(&str, Option<Tier>)]) -> KnownPeople {
    let line = |(name, tier): &(&str, Option<Tier>)| {
        let grants = vec![Grant { role: Role::Reader, tier: *tier, region: None }];
        (OperatorId::from(*name), Person { grants })
    };
    let people = readers.iter().map(line).collect();
    KnownPeople {
        cluster: ClusterId(1),
        table: PeopleTable { version, people, ..PeopleTable::default() },
    }
}

pub fn directive(residency: Option<&str>) -> Directive {
    let residency = residency.map(RegionName::from);
    Directive { residency, ..Directive::new(warm(), 1, Want::Idle) }
}
