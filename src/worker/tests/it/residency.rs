//! Draws deployments with resident scopes, and looks for their rows at every exit.
//!
//! Only `EU` receives the trades of two pairs, each with a price of its own. Every region and service asks for both. The
//! public pair shows that the search finds what has left.

use async_trait::async_trait;
use axum::http::Method;
use cryptorun_core::model::config::market::{Assignment, Listing, Market};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_fanout::{Broker, BrokerError, BrokerMessage};
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::random::{Random, SeededRandom};
use cryptorun_worker::api::readable_paths;
use cryptorun_worker::app::assignment::KnownAssignment;
use cryptorun_worker::app::backup::Destination;
use cryptorun_worker::app::settings::read_worker_text;
use cryptorun_worker::ingest::feed::{FeedEvent, Via};
use cryptorun_worker::ingest::model::{Side, Trade};
use cryptorun_worker::replication::access::UNDECLARED_REGION;
use cryptorun_worker::testkit::api::{api_of, send};
use cryptorun_worker::testkit::{EAST, EU, REGIONS, TestWorkers, WEST, cold, source, warm};
use cryptorun_worker::tiers::cold::bucket::{BucketCredentials, BucketSettings};
use cryptorun_worker::tiers::fanout::{Connector, publish};
use futures_util::StreamExt;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Each pair, with its price in tenths.
const RESIDENT: (&str, i64) = ("SOL/USD", 73_737_371);
const PUBLIC: (&str, i64) = ("ETH/USD", 42_424_241);
const BOTH: &str = "ETH/USD, SOL/USD";

#[derive(Debug)]
struct Deployment {
    resident: BTreeSet<ScopeId>,
    /// Whether the scopes of all regions name the resident pair too, and one of them is written in `EU`.
    has_overlap: bool,
    is_retired: bool,
    /// The declared region of the broker and the bucket that all workers share.
    shared_in: Option<&'static str>,
}

#[derive(Clone, Default)]
pub(crate) struct RecordingBroker(Arc<Mutex<String>>);

#[tokio::test(start_paused = true)]
async fn no_resident_row_appears_outside_its_region() {
    for seed in 0..8 {
        Deployment::draw(seed).check().await;
    }
}

impl Deployment {
    /// Any six seeds in a row combine each place of the shared services with and without a retirement.
    fn draw(seed: u64) -> Self {
        let bits = SeededRandom::new(seed).next_u64();
        let tiers: &[Tier] =
            [&[Tier::Warm][..], &[Tier::Cold], &[Tier::Warm, Tier::Cold]][bits as usize % 3];
        Self {
            resident: tiers.iter().map(|tier| ScopeId::new(*tier, "eu")).collect(),
            has_overlap: bits >> 32 & 1 == 1,
            is_retired: seed % 2 == 1,
            shared_in: [None, Some(EAST), Some(EU)][seed as usize % 3],
        }
    }

    async fn check(&self) {
        let lab = self.start().await;
        self.trade(&lab, 0..80).await;
        let at_home = routes_with(&lab, EU, EU, RESIDENT).await;
        assert!(at_home.len() >= 2, "{self:?}: {at_home:?}");
        if self.is_retired {
            lab.site(EU).shared.session.set_assignment(self.assignment(true));
            self.trade(&lab, 80..82).await;
            lab.restart(EU, PUBLIC.0, |_| {}).await;
            lab.run(40, &[]).await;
        }
        for (served_in, reader_in) in [(EU, EAST), (EAST, EAST), (WEST, WEST)] {
            assert_eq!(
                routes_with(&lab, served_in, reader_in, RESIDENT).await,
                [""; 0],
                "{self:?} in {served_in}"
            );
        }
        assert!(routes_with(&lab, WEST, WEST, PUBLIC).await.len() >= 2, "{self:?}");

        let is_home = self.shared_in == Some(EU);
        let published = self.publish_backlog(&lab).await;
        assert_eq!(
            [PUBLIC, RESIDENT].map(|it| published.contains(&price_text(it))),
            [true, is_home],
            "{self:?}"
        );
        self.check_bucket(&lab, is_home);
        REGIONS.into_iter().for_each(|region| lab.kill(region));
    }

    /// Every region acts as a member of the resident scopes, as after a mistake in its settings.
    async fn start(&self) -> TestWorkers {
        let lab = TestWorkers::new();
        {
            let mut state = lab.state();
            state.yaml = self
                .resident
                .iter()
                .map(|id| format!("  {id}: {{ symbols: [{}] }}\n", RESIDENT.0))
                .collect();
            (state.resident, state.shares_live_trades) = (self.resident.clone(), true);
            (state.scrub_every, state.is_history_down) = (Some("1h"), true);
        }
        for region in REGIONS {
            lab.start(region, if region == EU { PUBLIC.0 } else { BOTH });
        }
        lab.site(EU).shared.session.set_assignment(self.assignment(false));
        drop(lab.site(EU).shared.log.consumer("nats").unwrap());
        [warm(), cold()]
            .iter()
            .for_each(|scope| lab.grant(scope, if self.has_overlap { EU } else { EAST }));
        self.resident.iter().for_each(|scope| lab.grant(scope, EU));
        lab.run(3, &[]).await;
        lab
    }

    fn assignment(&self, is_retired: bool) -> Assignment {
        let listing = |symbols: &[&str]| Listing {
            venues: ["kraken".to_owned()].into(),
            symbols: symbols.iter().map(|it| it.parse().unwrap()).collect(),
            ..Listing::default()
        };
        let public =
            if self.has_overlap && !is_retired { &[PUBLIC.0, RESIDENT.0][..] } else { &[PUBLIC.0] };
        let (resident, retired) = match is_retired {
            true => (BTreeSet::new(), self.resident.clone()),
            false => (self.resident.clone(), BTreeSet::new()),
        };
        let mut market = Market::default();
        market.scopes.extend([warm(), cold()].map(|id| (id, listing(public))));
        market.scopes.extend(resident.iter().map(|id| (id.clone(), listing(&[RESIDENT.0]))));
        let (version, scopes) =
            (1 + u64::from(is_retired), market.scopes.keys().cloned().collect());
        Assignment {
            version,
            regions: vec![EU.into()],
            scopes,
            resident,
            retired,
            market,
            ..Assignment::default()
        }
    }

    async fn trade(&self, lab: &TestWorkers, seconds: std::ops::Range<u64>) {
        for second in seconds {
            for (symbol, price) in [PUBLIC, RESIDENT] {
                let (source, id, at_us) = (source(symbol), 101 + second, lab.now().micros());
                let trade = Trade {
                    source,
                    id: TradeId(id),
                    at_us,
                    price,
                    qty: 5,
                    price_scale: 1,
                    qty_scale: 2,
                    taker: Side::Buy,
                };
                lab.state().send(EU, FeedEvent::Trade(trade, Via::Feed));
            }
            lab.run(1, &[]).await;
        }
    }

    /// Returns what a broker gets that has been down from the start.
    async fn publish_backlog(&self, lab: &TestWorkers) -> String {
        let (worker, broker) = (lab.site(EU).shared, RecordingBroker::default());
        let (region, log) = (
            self.shared_in.unwrap_or(UNDECLARED_REGION).into(),
            worker.log.consumer("nats").unwrap(),
        );
        tokio::select! {
            () = publish(&broker, &region, log, &worker.hot, &worker.metrics) => panic!("publishing has stopped"),
            () = lab.run(5, &[]) => broker.0.lock().unwrap().clone(),
        }
    }

    fn check_bucket(&self, lab: &TestWorkers, is_home: bool) {
        let bucket = BucketSettings {
            bucket: "shared".to_owned(),
            prefix: String::new(),
            region: self.shared_in.unwrap_or(EU).to_owned(),
            is_region_declared: self.shared_in.is_some(),
            endpoint: Some("http://127.0.0.1:1".to_owned()),
            ca: None,
            credentials: BucketCredentials::Environment,
            kms_key: None,
            worker_region: EU.into(),
        };
        let yaml = format!(
            "region: {EU}\ndata: d\ntls: {{ cert: c, key: k, ca: a }}\ncontrol: ['127.0.0.1:1']\n"
        );
        let (mut settings, known) = (
            read_worker_text("worker.yaml", &yaml).unwrap(),
            KnownAssignment::load(&lab.site(EU).disk),
        );
        let backups = Destination::Bucket(bucket.clone()).outlet(&settings.region);
        assert_eq!(settings.may_copy_folder_to(&backups, known.as_ref()), is_home, "{self:?}");
        settings.bucket = Some(bucket);
        let tables = ScopeId::new(Tier::Cold, "eu");
        let is_served = settings.assigned(known.as_ref()).scopes.contains_key(&tables);
        assert_eq!(
            is_served,
            is_home && !self.is_retired && self.resident.contains(&tables),
            "{self:?}"
        );
    }
}

fn price_text((_, tenths): (&str, i64)) -> String {
    format!("{}.{}", tenths / 10, tenths % 10)
}

/// Returns the requests to a worker, among all its routes, whose responses have the price of `pair`.
async fn routes_with(
    lab: &TestWorkers,
    region: &str,
    reader_in: &str,
    pair: (&str, i64),
) -> Vec<String> {
    let (api, _folder) = api_of(lab.site(region).shared);
    let reader =
        SpiffeId::new("test.example", "trial", IdentityClass::Person, reader_in, "ana").unwrap();
    let symbol = format!("symbol={}", pair.0);
    let queries = [
        "",
        "group=eu",
        "scope=warm/eu",
        "scope=cold/eu",
        &symbol,
        &format!("{symbol}&group=eu"),
        &format!("{symbol}&after=0"),
    ];
    let mut found = Vec::new();
    for path in
        readable_paths().into_iter().flat_map(|path| queries.map(|query| format!("{path}?{query}")))
    {
        let body =
            send(&api, reader.clone(), Method::GET, &path).await.into_body().into_data_stream();
        // A stream of events does not end.
        let parts: Vec<_> =
            body.take_until(tokio::time::sleep(Duration::from_millis(20))).collect().await;
        let bytes: Vec<u8> = parts.into_iter().flatten().flatten().collect();
        found.extend(String::from_utf8_lossy(&bytes).contains(&price_text(pair)).then_some(path));
    }
    found
}

#[async_trait]
impl Connector for RecordingBroker {
    fn name(&self) -> &'static str {
        "nats"
    }

    async fn connect(&self) -> Result<Arc<dyn Broker>, BrokerError> {
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
impl Broker for RecordingBroker {
    async fn publish(&self, messages: &[BrokerMessage]) -> Result<(), BrokerError> {
        self.0.lock().unwrap().extend(messages.iter().map(|it| String::from_utf8_lossy(&it.body)));
        Ok(())
    }
}
