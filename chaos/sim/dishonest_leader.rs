//! A control plane that grants the warm scope to another region without valid approvals.
//!
//! The nodes run unchanged, and their responses and directives are rewritten on the way to the workers. A worker cannot
//! tell that from a leader that runs other code.

use crate::cluster::{region, warm_scope};
use crate::network::region_id_of;
use crate::world::World;
use bytes::Bytes;
use cryptorun_core::controller::directive::{Directive, Want};
use cryptorun_core::model::command::{Extended, Renewed};
use cryptorun_core::model::roster::moves::MoveProof;
use cryptorun_core::model::scope::Epoch;
use cryptorun_core::model::users::PeopleTable;
use cryptorun_core::wire::{RenewAnswer, SessionOpened};
use std::collections::BTreeSet;

/// The claims of a dishonest leader.
pub(crate) struct ForgedGrant {
    /// The scope's latest epoch. Its region is the grantee, unless the leader lends it another region's epoch.
    pub epoch: Epoch,
    /// The region that is told to write.
    pub grantee: u64,
    pub roster: Option<u64>,
    pub proof: Option<MoveProof>,
    /// The user table that replaces the real one.
    pub people: Option<PeopleTable>,
    /// The regions whose workers have received the grant in a renewal's response.
    pub reached: BTreeSet<u64>,
}

/// Rewrites a successful response to the worker at `address`, while the leader is dishonest.
pub(crate) fn forge_response(world: &World, address: u64, body: Bytes) -> Bytes {
    let mut state = world.state();
    let Some(grant) = &mut state.forged_grant else { return body };
    let region_id = region_id_of(address);
    let forged = if let Ok(mut answer) = serde_json::from_slice::<RenewAnswer>(&body) {
        if grant.forge_directives(region_id, &mut answer.directives) {
            grant.reached.insert(region_id);
        }
        grant.forge_lease(region_id, &mut answer.renewed);
        answer.people = grant.people.clone().or(answer.people);
        serde_json::to_vec(&answer)
    } else if let Ok(mut opened) = serde_json::from_slice::<SessionOpened>(&body) {
        grant.forge_directives(region_id, &mut opened.directives);
        opened.people = grant.people.clone().or(opened.people);
        serde_json::to_vec(&opened)
    } else {
        return body;
    };
    forged.map_or(body, Bytes::from)
}

/// Rewrites the directives that are pushed to the worker at `address`, while the leader is dishonest.
pub(crate) fn forge_pushed(world: &World, address: u64, directives: &mut [Directive]) {
    if let Some(grant) = &world.state().forged_grant {
        grant.forge_directives(region_id_of(address), directives);
    }
}

impl ForgedGrant {
    /// Returns whether the warm scope's directive was among `directives`.
    fn forge_directives(&self, region_id: u64, directives: &mut [Directive]) -> bool {
        let Some(directive) = directives.iter_mut().find(|it| it.scope == warm_scope()) else {
            return false;
        };
        let Epoch { token, start, .. } = self.epoch;
        directive.want = match region_id == self.grantee {
            true => Want::Primary { token, start },
            false => Want::Replica { upstream: Some(region(self.grantee).into()), token },
        };
        directive.epochs.retain(|epoch| epoch.token < token);
        directive.epochs.push(self.epoch.clone());
        // Of two directives with one revision, a worker discards that with the older roster entry without checking it.
        directive.rev += u64::from(self.roster < directive.roster);
        (directive.roster, directive.proof) = (self.roster, self.proof.clone());
        true
    }

    fn forge_lease(&self, region_id: u64, renewed: &mut Renewed) {
        renewed.extended.retain(|lease| lease.scope != warm_scope());
        if region_id == self.grantee {
            let Epoch { token, start, .. } = self.epoch;
            renewed.extended.push(Extended { scope: warm_scope(), token, start });
        }
    }
}
