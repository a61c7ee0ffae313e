//! Tests the assumptions about a funding venue with its list of contracts and the last days of its Bitcoin contract.

use super::capture::record_request;
use super::{Comparisons, Finding};
use crate::funding::{
    Contract, FundingClient, FundingError, FundingVenue, HOUR, HistoryApi, HistoryRow,
    with_intervals,
};
use crate::recording::{Entry, Event, Purpose, Recording};
use crate::rest::region_note;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::boxed;

const CHECKED_SPAN: Millis = Millis::days(3);
/// Bitcoin's rate has stayed far below this per hour. An amount of dollars in its place would not.
const HOURLY_RATE_MAX: f64 = 0.005;
/// How late a settlement may be.
const LATE_MAX: Millis = Millis::mins(30);

/// Returns what a history shows, and whether the assumption holds.
type Judge = fn(&Contract, &[HistoryRow]) -> Option<(String, bool)>;

/// Records the exchange. Whatever fails is part of the recording.
#[boxed]
pub async fn capture(client: &FundingClient) -> Recording<FundingVenue> {
    let (spec, mut recording) =
        (client.venue.spec(), Recording { venue: client.venue, entries: Vec::new() });
    for request in (spec.listing)() {
        recording
            .entries
            .push(record_request(&client.rest, Purpose::Pairs, None, &request).await.0);
    }
    let Some(Contract { name, .. }) = contracts(&recording).ok().and_then(bitcoin) else {
        return recording;
    };
    let now = client.rest.wall_time();
    for (purpose, api) in [
        (Purpose::FundingRates, Some(&spec.rates)),
        (Purpose::OpenInterest, spec.open_interest.as_ref()),
    ] {
        if let Some(request) = api.map(|it| (it.request)(&name, &(now - CHECKED_SPAN..=now))) {
            recording.entries.push(record_request(&client.rest, purpose, None, &request).await.0);
        }
    }
    recording
}

pub fn assess(recording: &Recording<FundingVenue>) -> Vec<Finding> {
    let (spec, mut responses) = (recording.venue.spec(), Comparisons::default());
    for entry in &recording.entries {
        responses.add(match &entry.event {
            Event::Response(it) if it.status != 200 => {
                Some(format!("status {}{}", it.status, region_note(it.status)))
            }
            Event::Failed { error, .. } => Some(error.clone()),
            _ => None,
        });
    }
    let listed = contracts(recording);
    let count = match &listed {
        Ok(all) => (format!("{} contracts", all.len()), true),
        Err(error) => (error.to_string(), false),
    };
    let contract = listed.ok().and_then(bitcoin);
    let history = |purpose, api: &HistoryApi, judge: Judge| {
        let (contract, (_, body)) = contract.as_ref().zip(bodies(recording, purpose).next())?;
        match api.decode(body) {
            Ok(rows) if rows.is_empty() => Some(("no row".to_owned(), false)),
            Ok(rows) => judge(contract, &with_intervals(rows, contract)),
            Err(error) => Some((error.to_string(), false)),
        }
    };
    let rates = |judge| history(Purpose::FundingRates, &spec.rates, judge);
    let unused = "the scan's funding columns use only the other venues";
    let mut findings = vec![
        Finding::new("REST", "answers", responses.measured("requests"), unused),
        Finding::new("contracts", "readable", Some(count), unused),
        Finding::new(
            "rates",
            "fractions of the position",
            rates(largest_rate),
            "the scan's funding rate is wrong; disable the venue",
        ),
        Finding::new(
            "interval",
            "as listed",
            rates(last_interval),
            "the rates per hour are wrong; disable the venue",
        ),
        Finding::new(
            "newest rate",
            "on time",
            rates(newest_rate),
            "workers ask again, and do not use an old rate",
        ),
    ];
    findings.extend(spec.open_interest.as_ref().map(|api| {
        let measured = history(Purpose::OpenInterest, api, last_open_interest);
        Finding::new(
            "open interest",
            "history agrees with the list",
            measured,
            "its change is wrong for a day after a start",
        )
    }));
    findings
}

fn bodies(
    recording: &Recording<FundingVenue>,
    purpose: Purpose,
) -> impl Iterator<Item = (WallTime, &[u8])> {
    recording.entries.iter().filter_map(move |Entry { at_ms, event }| match event {
        Event::Response(it) if it.purpose == purpose => {
            Some((WallTime(*at_ms), it.body.as_bytes()))
        }
        _ => None,
    })
}

fn contracts(recording: &Recording<FundingVenue>) -> Result<Vec<Contract>, FundingError> {
    let (times, bodies): (Vec<_>, Vec<_>) = bodies(recording, Purpose::Pairs).unzip();
    recording.venue.spec().decode_contracts(&bodies, times.first().copied().unwrap_or_default())
}

fn bitcoin(contracts: Vec<Contract>) -> Option<Contract> {
    contracts.into_iter().find(|it| it.unit == "BTC")
}

fn largest_rate(_: &Contract, rows: &[HistoryRow]) -> Option<(String, bool)> {
    let hourly = |it: &HistoryRow| Some(it.value.abs() * HOUR.0 as f64 / it.interval?.0 as f64);
    let largest = rows.iter().filter_map(hourly).reduce(f64::max)?;
    Some((format!("at most {:.4} % an hour", 100.0 * largest), largest < HOURLY_RATE_MAX))
}

/// Takes the best of the last few steps, because a venue may omit a settlement.
fn last_interval(contract: &Contract, rows: &[HistoryRow]) -> Option<(String, bool)> {
    let steps = || rows.windows(2).rev().take(3).map(|two| two[1].at.since(two[0].at));
    let nearest = steps().min_by_key(|it| it.0.abs_diff(contract.interval.0))?;
    Some((
        format!("{nearest}, and {} in the list", contract.interval),
        nearest.0.abs_diff(contract.interval.0) < LATE_MAX.0,
    ))
}

fn newest_rate(contract: &Contract, rows: &[HistoryRow]) -> Option<(String, bool)> {
    let due = rows.iter().find(|it| it.at >= contract.fixed_to).or(rows.last())?;
    match contract.fixed_rate.filter(|_| due.at == contract.fixed_to) {
        Some(listed) if (listed - due.value).abs() > 1e-12 => {
            Some((format!("{}, but {listed} in the list", due.value), false))
        }
        _ => Some((format!("that of {}", due.at), due.at >= contract.fixed_to)),
    }
}

fn last_open_interest(contract: &Contract, rows: &[HistoryRow]) -> Option<(String, bool)> {
    let (last, listed) = (rows.last()?.value, contract.open_interest);
    Some((
        format!("{last:.0} BTC, and {listed:.0} in the list"),
        (0.67..1.5).contains(&(last / listed)),
    ))
}
