//! Tests of imported candles on assembled workers in three regions.

use super::quality::{get, start_workers};
use super::*;
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::import::candle_batch::CandleGroup;
use cryptorun_archive::imports::{ImportPhase, ImportStatus};
use cryptorun_core::model::reconcile::{Order, digest};
use cryptorun_core::types::market_time::Micros;
use cryptorun_worker::replication::forks;
use cryptorun_worker::testkit::imports::{candle_batch, daily, stored_candles, stored_spans};
use cryptorun_worker::testkit::{EU, REGIONS, START_MS, WEST};
use cryptorun_worker::tiers::cold::import::{BatchImportError, BatchOrder, ImportJob};

const BTC: &str = "BTC/USD";
const TODAY: u64 = START_MS * 1000 / Micros::DAY.0;

/// Submits a job to the writer as the routes do, while the workers run.
async fn submit(lab: &TestWorkers, job: ImportJob) -> Result<(), BatchImportError> {
    let east = lab.site(EAST);
    let (sink, session) = (&east.handle(&cold()).sink, &east.shared.session);
    let submitted = east.tables().cold.submit(sink, session, job, async || Ok(()));
    tokio::join!(submitted, lab.run(12, &[BTC])).0.map(drop)
}

fn open_import(group: CandleGroup) -> ImportJob {
    let mut batch = candle_batch(1, vec![group]);
    batch.note.phase = Some(ImportPhase::Open);
    ImportJob::Candles(batch)
}

async fn state(lab: &TestWorkers, region: &str) -> String {
    let path = "/v1/cold/imports?scope=cold/global";
    get::<Vec<ImportStatus>>(lab, region, path).await.remove(0).state
}

#[tokio::test(start_paused = true)]
async fn an_import_whose_client_stops_is_shown_as_unfinished() {
    let lab = start_workers(5, &[BTC]).await;
    let today = submit(&lab, open_import(daily(BTC, TODAY - 9..TODAY + 1))).await.unwrap_err();
    assert!(today.to_string().contains("its interval has not ended"), "{today}");
    let job = || open_import(daily(BTC, TODAY - 9..TODAY));
    submit(&lab, job()).await.unwrap();
    assert_eq!(state(&lab, WEST).await, "running");
    lab.run(120, &[BTC]).await;
    assert_eq!(state(&lab, EAST).await, "unfinished");
    submit(&lab, job()).await.unwrap();
    assert_eq!(
        state(&lab, EAST).await,
        "running",
        "a batch of known rows shows that the client lives"
    );
}

#[tokio::test(start_paused = true)]
async fn batches_in_flight_are_stored_in_order_and_none_after_a_refused_one() {
    let lab = start_workers(5, &[BTC]).await;
    let east = lab.site(EAST);
    let send = async |number: u64, group| {
        let (sink, session) = (&east.handle(&cold()).sink, &east.shared.session);
        let order =
            BatchOrder { import: "I-1", number: Some(number), after: number.checked_sub(1) };
        let job = open_import(group);
        let sent = east.tables().cold.submit_in_order(sink, session, job, order, async || Ok(()));
        sent.await.map(|it| (it.rows[0].new, it.rows[0].known))
    };
    let days = |ago: u64, count: u64| daily(BTC, TODAY - ago..TODAY - ago + count);
    let mut contradicting = days(30, 1);
    contradicting.rows[0].volume += 1;
    let (fourth, third, second, first, ()) = tokio::join!(
        send(3, days(5, 2)),
        send(2, contradicting),
        send(1, days(25, 10)),
        send(0, days(30, 10)),
        lab.run(30, &[BTC])
    );
    assert_eq!((first.unwrap(), second.unwrap()), ((10, 0), (5, 5)));
    assert!(matches!(third, Err(BatchImportError::ConflictingCandle { .. })), "{third:?}");
    assert!(matches!(fourth, Err(BatchImportError::OutOfOrder(2))), "{fourth:?}");
    assert_eq!(
        stored_candles(&east.tables().cold, BTC, Micros::ZERO..Micros::MAX),
        days(30, 15).rows
    );
}

#[tokio::test(start_paused = true)]
async fn forked_candles_are_merged_with_their_spans_and_their_import() {
    let lab = start_workers(8, &[]).await;
    lab.state().cut_off_regions.insert(EAST);
    let group = daily(BTC, TODAY - 50..TODAY);
    let end = ImportNote { phase: Some(ImportPhase::Finished), ..candle_batch(1, Vec::new()).note };
    for job in [open_import(group.clone()), ImportJob::Note(end.into())] {
        let (answer, reply) = tokio::sync::oneshot::channel();
        lab.site(EAST).tables().cold.imports.add(job, answer).unwrap();
        lab.run(12, &[]).await;
        reply.await.unwrap().unwrap();
    }
    let east = lab.state().sites.remove(EAST).unwrap();
    lab.grant(&cold(), WEST);
    lab.state().sites.insert(EAST, east);
    lab.state().cut_off_regions.clear();
    lab.run(80, &[]).await;
    assert_eq!(stored_spans(&lab.site(EAST).tables().cold, u64::MAX), []);

    let west = lab.site(WEST);
    let found =
        forks::gather(&west.handle(&cold()).sink, &west.shared.regions, &[EAST.into()]).await;
    for id in [1, 2] {
        lab.state().merge_order =
            Some((cold(), Order { id, forks: digest(&found.forks), is_automatic: false }));
        lab.run(15, &[]).await;
        for region in REGIONS {
            let cold = lab.site(region).tables().cold.clone();
            assert_eq!(
                stored_candles(&cold, BTC, Micros::ZERO..Micros::MAX),
                group.rows,
                "{region}"
            );
            assert_eq!(stored_spans(&cold, u64::MAX), [(TODAY - 50, TODAY)]);
            assert_eq!(state(&lab, region).await, "stored");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn external_candles_and_their_spans_expire_by_the_day() {
    let lab = start_workers(30, &[BTC]).await;
    submit(&lab, open_import(daily(BTC, TODAY - 70..TODAY))).await.unwrap();
    lab.state().retention.insert(cold(), Millis::days(5));
    lab.run(60, &[BTC]).await;
    let cold = lab.site(EU).tables().cold.clone();
    assert_eq!(
        stored_candles(&cold, BTC, Micros::ZERO..Micros::MAX),
        daily(BTC, TODAY - 5..TODAY).rows
    );
    assert_eq!(stored_spans(&cold, u64::MAX), [(TODAY - 5, TODAY)]);
}
