//! Decides which scopes and symbols a worker serves, from `worker.yaml` and the cluster's assignment.

use super::WorkerSettings;
use crate::app::assignment::KnownAssignment;
use crate::app::backup::Destination;
use crate::ingest::model::{Source, VenueId};
use crate::ingest::settings::VenueSettings;
use crate::replication::access::UNDECLARED_REGION;
use crate::replication::outlets::{Outlet, OutletKind};
use crate::tiers::sources::{SourceChanges, SourceSet};
use crate::tiers::symbol_map::SymbolMap;
use cryptorun_core::model::config::market::{Assignment, Listing};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::universe::UniverseSpan;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::settings::{Reader, read_named_listing};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An entry of `scopes` in `worker.yaml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeclaredScope {
    /// The scope's symbols and venues. Used only if the cluster has no list for the scope.
    pub listing: Option<Listing>,
    pub residency: Option<RegionName>,
}

/// A scope that the worker serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScopeSettings {
    /// The pairs that the listing names, and those that its rule currently selects.
    pub sources: BTreeSet<Source>,
    /// Whether `sources` come from the cluster, and so are the same in every region.
    pub has_sources_from_cluster: bool,
    /// The region that the scope's data may not leave, according to `worker.yaml`.
    pub residency: Option<RegionName>,
    /// `None` for a hot scope.
    pub listing: Option<Listing>,
    pub spans: Arc<Vec<UniverseSpan>>,
    pub changes: SourceChanges,
}

impl WorkerSettings {
    /// Returns the sources that a scope has at `now`.
    pub(crate) fn source_set(&self, scope: &ScopeSettings, now: WallTime) -> SourceSet {
        SourceSet {
            listing: scope.listing.clone(),
            is_from_cluster: scope.has_sources_from_cluster,
            spans: Arc::clone(&scope.spans),
            symbol_map: Arc::clone(&self.symbol_map),
            residents: Arc::clone(&self.residents),
            ..SourceSet::new(scope.sources.clone(), scope.changes.clone(), now)
        }
    }

    /// Returns these settings with `scopes`, `venues` and `symbol_map` derived from an assignment.
    pub fn assigned(&self, known: Option<&KnownAssignment>) -> Self {
        let assignment = known.map(|known| &known.assignment);
        let of_region = || {
            let ids = assignment.into_iter().flat_map(|it| it.scopes.iter().cloned());
            ids.map(|id| (id, DeclaredScope::default())).collect()
        };
        let mut wanted = self.declared_scopes.clone().unwrap_or_else(of_region);
        wanted.retain(|id, _| assignment.is_none_or(|it| !it.retired.contains(id)));
        let foreign_bucket = self
            .bucket
            .as_ref()
            .map(|it| it.outlet(OutletKind::Tables))
            .filter(|it| !it.admits(&self.region));
        for id in assignment.iter().flat_map(|it| &it.resident).filter(|id| id.tier == Tier::Cold) {
            if let Some(bucket) = foreign_bucket.as_ref().filter(|_| wanted.remove(id).is_some()) {
                tracing::error!(scope = %id, bucket_region = %bucket.region, "scope not served: its data may not leave this region, and `cold.s3` is in another");
            }
        }
        let mut maps = self.declared_symbol_maps.clone();
        maps.extend(assignment.into_iter().flat_map(|it| it.market.maps.clone()));

        let (mut symbol_map, mut scopes) = (SymbolMap::new(&maps), BTreeMap::new());
        for (id, DeclaredScope { listing: own, residency }) in wanted {
            let replicated = assignment.and_then(|it| it.market.scopes.get(&id));
            let listing = replicated.or(own.as_ref()).or(known.and_then(|it| it.earlier.get(&id)));
            if listing.is_none() && id.tier != Tier::Hot {
                continue;
            }
            let listed = listing.into_iter().flat_map(sources);
            let spans = assignment.and_then(|it| it.universe.get(&id)).cloned().unwrap_or_default();
            let selected = spans.iter().filter(|span| span.is_open()).filter_map(|span| {
                Some(Source { venue: span.venue.parse().ok()?, symbol: span.symbol.clone() })
            });
            let settings = ScopeSettings {
                sources: listed
                    .map(|it| symbol_map.resolve_and_remember(it))
                    .chain(selected)
                    .collect(),
                // A scope that is being retired uses its last known list, which also came from the cluster.
                has_sources_from_cluster: replicated.is_some() || own.is_none(),
                residency,
                listing: listing.cloned(),
                spans: Arc::new(spans),
                changes: known.and_then(|it| it.changes.get(&id)).cloned().unwrap_or_default(),
            };
            scopes.insert(id, settings);
        }
        keep_resident_sources_apart(&mut scopes, assignment);
        let all: BTreeSet<&Source> = scopes.values().flat_map(|scope| &scope.sources).collect();
        let with_symbols = |venue: &VenueSettings| {
            let own = all.iter().filter(|source| source.venue == venue.venue);
            let symbols = own.map(|source| source.symbol.clone()).collect();
            VenueSettings { symbols, ..venue.clone() }
        };
        let is_listed = |it: &&VenueSettings| {
            let mut listings = scopes.values().flat_map(|scope| &scope.listing);
            listings.any(|listing| listing.venues.contains(it.venue.as_str()))
        };
        let venues = self.all_venues.iter().filter(is_listed).map(with_symbols).collect();
        let residents = Arc::new(known.map(|it| it.residents.clone()).unwrap_or_default());
        Self { scopes, venues, symbol_map: Arc::new(symbol_map), residents, ..self.clone() }
    }

    /// Returns the sources that only resident scopes have, each with one of those scopes.
    pub(crate) fn resident_sources(&self, assignment: &Assignment) -> BTreeMap<Source, ScopeId> {
        let (resident, others): (Vec<_>, Vec<_>) = (self.scopes.iter())
            .partition(|(id, it)| it.residency.is_some() || assignment.resident.contains(*id));
        let all = resident
            .into_iter()
            .flat_map(|(id, it)| it.sources.iter().map(move |source| (source, id)));
        let only =
            all.filter(|(source, _)| others.iter().all(|(_, it)| !it.sources.contains(*source)));
        only.map(|(source, id)| (source.clone(), id.clone())).collect()
    }

    /// Returns every outside service that these settings send rows to.
    pub fn outlets(&self) -> Vec<Outlet> {
        let brokers = self.fanout.iter().map(|it| Outlet {
            kind: OutletKind::Broker,
            name: it.broker.name().to_owned(),
            region: it.region.clone(),
        });
        let tables = self.bucket.iter().map(|it| it.outlet(OutletKind::Tables));
        brokers
            .chain(tables)
            .chain(self.backup.destination.iter().map(|it| self.backup_outlet(it)))
            .collect()
    }

    /// Describes where backups go. A folder is on this host, unless it is declared to be elsewhere.
    pub fn backup_outlet(&self, destination: &Destination) -> Outlet {
        let is_configured = self.backup.destination.as_ref() == Some(destination);
        destination.outlet(
            self.backup.folder_region.as_ref().filter(|_| is_configured).unwrap_or(&self.region),
        )
    }

    /// Returns whether residency allows backups that no user has asked for. All hosts may have mounted one volume, so a
    /// folder must be declared to be in this region.
    pub fn may_schedule_backups_to(
        &self,
        to: &Destination,
        known: Option<&KnownAssignment>,
    ) -> bool {
        let region = self.backup.folder_region.clone().unwrap_or(UNDECLARED_REGION.into());
        self.may_copy_folder_to(&to.outlet(&region), known)
    }

    /// Returns whether residency allows the whole data folder in an outlet.
    pub fn may_copy_folder_to(&self, outlet: &Outlet, known: Option<&KnownAssignment>) -> bool {
        outlet.admits(&self.region) || !self.may_have_resident_rows(known)
    }

    /// Returns whether the data folder may have resident rows. They stay there after their scope has been retired.
    fn may_have_resident_rows(&self, known: Option<&KnownAssignment>) -> bool {
        let mut declared = self.declared_scopes.iter().flatten();
        declared.any(|(_, it)| it.residency.is_some())
            || known.is_some_and(|it| {
                !it.residents.is_empty()
                    || it.assignment.resident.iter().any(|id| !id.is_application())
            })
    }
}

/// Removes a resident scope's pairs from every other scope. The cluster refuses such an overlap in a new configuration,
/// but an upgraded one or `worker.yaml` may have it.
///
/// The group `global` keeps a pair that only `worker.yaml` makes resident: every region records it from the venue.
fn keep_resident_sources_apart(
    scopes: &mut BTreeMap<ScopeId, ScopeSettings>,
    assignment: Option<&Assignment>,
) {
    let (resident, others): (Vec<_>, Vec<_>) = (scopes.iter_mut()).partition(|(id, it)| {
        it.residency.is_some() || assignment.is_some_and(|all| all.resident.contains(*id))
    });
    for (id, other) in others {
        let is_global = id.group == "global";
        let is_resident = |source: &Source| {
            let mut having = resident.iter().filter(|(_, it)| it.sources.contains(source));
            having.any(|(_, it)| it.has_sources_from_cluster || !is_global)
        };
        for source in other.sources.extract_if(.., is_resident) {
            tracing::error!(scope = %id, %source, "pair not recorded for this scope, because a resident scope has it");
        }
    }
}

pub(super) fn read(r: &Reader) -> Option<BTreeMap<ScopeId, DeclaredScope>> {
    let mut scopes = BTreeMap::new();
    for (name, scope) in r.entries("scopes") {
        let id = name.parse::<ScopeId>();
        let listing = read_named_listing(&scope, id.as_ref().ok().map(|id| id.tier));
        scope.reject_empty("residency", "its data could leave its region");
        let residency =
            scope.string("residency").example("eu-west-1").optional().map(RegionName::from);
        match id {
            Ok(id) if id.is_application() => {
                let reason = format!("{id} is held by `cryptorun lease`, not by a worker");
                r.problem("scopes", reason, "");
            }
            Ok(id) => drop(scopes.insert(id, DeclaredScope { listing, residency })),
            Err(error) => r.problem("scopes", error.to_string(), "warm/global"),
        }
    }
    if r.has("scopes") && scopes.keys().all(|id| id.tier == Tier::Hot) {
        r.problem("scopes", "names no warm or cold scope", "warm/global: {}");
    }
    r.has("scopes").then_some(scopes)
}

fn sources(listing: &Listing) -> impl Iterator<Item = Source> {
    let venues = listing.venues.iter().filter_map(|name| name.parse::<VenueId>().ok());
    venues.flat_map(|venue| {
        listing.symbols.iter().map(move |symbol| Source { venue, symbol: symbol.clone() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::settings::read_worker_text;
    use cryptorun_core::model::config::market::{Assignment, Market, VENUES};

    fn served_scopes(file: &str, known: Option<&KnownAssignment>) -> Vec<String> {
        let text = format!(
            "region: a\ntls: {{cert: c, key: k, ca: a}}\ndata: d\ncontrol: ['n:1']\n{file}"
        );
        let settings = read_worker_text("worker.yaml", &text).unwrap().assigned(known);
        let line = |(id, scope): (&ScopeId, &ScopeSettings)| {
            scope.sources.iter().fold(id.to_string(), |line, source| format!("{line} {source}"))
        };
        settings.scopes.iter().map(line).collect()
    }

    fn assignment(listed: &[&str], unlisted: &[&str], retired: &[&str]) -> Assignment {
        let ids = |names: &[&str]| {
            names.iter().map(|it| it.parse().unwrap()).collect::<BTreeSet<ScopeId>>()
        };
        let listing = Listing {
            symbols: ["SOL/USD".parse().unwrap()].into(),
            venues: ["okx".to_owned()].into(),
            ..Listing::default()
        };
        let scopes = ids(listed).into_iter().map(|id| (id, listing.clone())).collect();
        let maps = [("okx".to_owned(), [("USD".to_owned(), "USDC".to_owned())].into())].into();
        Assignment {
            cluster: Default::default(),
            version: 1,
            regions: vec!["a".into()],
            scopes: &ids(listed) | &ids(unlisted),
            resident: BTreeSet::new(),
            retired: ids(retired),
            market: Market { scopes, maps },
            ..Assignment::default()
        }
    }

    #[test]
    fn every_venue_of_the_configuration_has_an_adapter() {
        assert_eq!(VenueId::ALL.map(VenueId::as_str), VENUES);
    }

    #[test]
    fn worker_without_scopes_serves_those_of_its_region() {
        assert!(served_scopes("", None).is_empty());
        let known = KnownAssignment::from_assignment(
            None,
            assignment(&["warm/a"], &["hot/a", "cold/a"], &[]),
        );
        assert_eq!(served_scopes("", Some(&known)), ["hot/a", "warm/a okx:SOL/USDC"]);
    }

    #[test]
    fn replicated_list_overrides_the_file_and_retired_scopes_are_dropped() {
        let file = "scopes: {warm/a: &own {symbols: [BTC/USD]}, warm/b: *own, warm/c: *own}";
        let assignment = assignment(&["warm/a", "warm/d"], &["warm/b"], &["warm/c"]);
        let known = KnownAssignment::from_assignment(None, assignment);
        assert_eq!(
            served_scopes(file, Some(&known)),
            ["warm/a okx:SOL/USDC", "warm/b kraken:BTC/USD"]
        );
    }

    #[test]
    fn scope_that_omits_the_residency_does_not_record_a_resident_pair() {
        let file = "scopes: {warm/a: {symbols: [ETH/USD], residency: a}, cold/a: {symbols: [BTC/USD, ETH/USD]}}";
        assert_eq!(served_scopes(file, None), ["warm/a kraken:ETH/USD", "cold/a kraken:BTC/USD"]);
    }

    #[test]
    fn retiring_scope_keeps_its_last_list() {
        let before = KnownAssignment::from_assignment(None, assignment(&["warm/a"], &[], &[]));
        let retiring =
            KnownAssignment::from_assignment(Some(&before), assignment(&[], &["warm/a"], &[]));
        assert_eq!(served_scopes("", Some(&retiring)), served_scopes("", Some(&before)));
        let retired =
            KnownAssignment::from_assignment(Some(&retiring), assignment(&[], &[], &["warm/a"]));
        assert!(served_scopes("", Some(&retired)).is_empty() && retired.earlier.is_empty());
    }
}
