//! Sets each assumption beside the value that a recording shows.

use super::capture::PACE_REQUESTS;
use super::observations::Observations;
use super::{Comparisons, Finding, candles, format_seconds};
use crate::intake::TICKER_LAG_US;
use crate::model::Trade;
use crate::stream::LIST_LAG_US;
use crate::tickers::describe_quotes;
use cryptorun_core::types::time::Millis;

/// `Date` has whole seconds, and a response takes time.
const CLOCK_OFFSET_MAX_MS: u64 = 3_000;
/// Tickers that have followed none of this many trades in this many responses do not count trades.
const TICKER_EVIDENCE_MIN: (u64, u64) = (30, 4);
/// The traffic of one book that the manual's estimate covers, in bytes a second.
const BOOK_BYTES_MAX: u64 = 50_000;

pub(super) fn all(seen: &Observations) -> Vec<Finding> {
    let counted = |name, assumed, comparisons: &Comparisons, things, effect| {
        Finding::new(name, assumed, comparisons.measured(things), effect)
    };
    let mut all = vec![
        counted(
            "REST",
            "answers",
            &seen.responses,
            "requests",
            "workers repeat failed requests; until then, gaps stay open and quiet pairs unproven",
        ),
        quote_currency(seen),
        counted(
            "stream",
            "accepted",
            &seen.connections,
            "connections",
            "workers reconnect, and have no live data meanwhile",
        ),
        counted(
            "frames",
            "readable",
            &seen.frames,
            "frames",
            "workers fetch the trades of such a frame by REST, and reload its book",
        ),
        counted(
            "trade ids",
            "consecutive",
            &seen.ids,
            "trades",
            "workers fetch the missing ids, or record that they were not issued",
        ),
    ];
    all.extend(trade_lists(seen));
    all.extend(candles::findings(seen));
    all.extend([
        counted(
            "books",
            "verifiable",
            &seen.books,
            "messages",
            "a book that keeps failing has no quote, spread or depth",
        ),
        counted(
            "book levels",
            "fit 64 bits",
            &seen.levels,
            "levels",
            "such a level makes only its own liquidity band incomplete",
        ),
    ]);
    all.extend(seen.venue.spec().ticker_api.counts.as_ref().map(|_| tickers(seen)));
    all.extend([pace(seen), cache_age(seen), clock(seen), traffic(seen)]);
    all
}

fn quote_currency(seen: &Observations) -> Finding {
    let spec = seen.venue.spec();
    let measured = seen.listed.as_ref().map(|listed| {
        let trading = listed.iter().filter(|it| it.status.has_data()).map(|it| &it.symbol);
        let quotes = Some(describe_quotes(trading.clone())).filter(|it| !it.is_empty());
        (quotes.unwrap_or("no pair".to_owned()), spec.dollar_quote(trading).is_some())
    });
    let effect = "`*/USD` selects nothing; name another quote currency with `start --symbols`";
    Finding::new("quote currency", spec.dollar_quotes.join(" or "), measured, effect)
}

fn trade_lists(seen: &Observations) -> [Finding; 2] {
    let (mut trades, mut lag_us) = (Comparisons::default(), None);
    let tolerance_us = seen.venue.spec().time_tolerance_us;
    let is_equal = |a: &Trade, b: &Trade| {
        (a.wide_price(), a.wide_qty(), a.taker) == (b.wide_price(), b.wide_qty(), b.taker)
            && a.at_us.abs_diff(b.at_us) <= tolerance_us
    };
    for (symbol, pair) in &seen.pairs {
        let streamed = &pair.streamed;
        let Some((first, last)) = streamed.keys().next().zip(streamed.keys().next_back()) else {
            continue;
        };
        for (at_us, page) in &pair.lists {
            (0..page.unreadable_rows)
                .for_each(|_| trades.add(Some(format!("a row of {symbol} is unreadable"))));
            for listed in page.trades.iter().filter(|it| (*first..=*last).contains(&it.id)) {
                trades.add(match streamed.get(&listed.id) {
                    Some(own) if is_equal(own, listed) => None,
                    Some(_) => Some(format!("trade {} of {symbol} differs", listed.id)),
                    None => Some(format!("the stream lacks trade {} of {symbol}", listed.id)),
                });
            }
            let newest = page.trades.last().map(|it| it.id);
            let lacking = streamed.values().find(|it| Some(it.id) > newest);
            lag_us = lag_us.max(lacking.map(|it| at_us.saturating_sub(it.at_us)));
        }
    }
    [
        Finding::new(
            "lists of trades",
            "equal to the stream",
            trades.measured("trades"),
            "workers fill the stream's gaps from the lists, and report trades that differ between regions",
        ),
        Finding::new(
            "lag of lists",
            format!("at most {}", format_seconds(LIST_LAG_US)),
            lag_us.map(|it| (format_seconds(it), it <= LIST_LAG_US)),
            "workers allow for twice the lag that they see, so quiet pairs are proven later",
        ),
    ]
}

fn tickers(seen: &Observations) -> Finding {
    let (it, (trades_min, responses_min)) = (&seen.tickers, TICKER_EVIDENCE_MIN);
    let lag = format_seconds(it.lag_us);
    let measured = match it.counted {
        _ if it.lag_us > TICKER_LAG_US => Some((format!("{lag} behind"), false)),
        0 if it.live_trades >= trades_min && it.responses >= responses_min => {
            Some((format!("no count followed {} trades", it.live_trades), false))
        }
        0 => None,
        counted => Some((format!("{counted} counts agree, {lag} behind"), true)),
    };
    Finding::new(
        "tickers",
        format!("count trades within {}", format_seconds(TICKER_LAG_US)),
        measured,
        "workers allow for the lag or confirm each quiet pair singly, so rows of a large scan are older",
    )
}

fn pace(seen: &Observations) -> Finding {
    let adapter = (seen.venue.spec().connections[0].new_adapter)();
    let per_second = 1.0 / adapter.capabilities().rest.interval_per_weight_unit.as_secs_f64();
    let measured = match (seen.pace.refused_after, seen.pace.accepted) {
        (Some(requests), _) => {
            Some((format!("refused after {requests} requests of this address"), false))
        }
        (None, PACE_REQUESTS..) => Some((format!("{PACE_REQUESTS} requests accepted"), true)),
        (None, _) => None,
    };
    Finding::new(
        "rate limit",
        format!("{per_second:.0} requests a second"),
        measured,
        "workers lower their pace, and fetch first what the scan needs; history takes longer",
    )
}

fn cache_age(seen: &Observations) -> Finding {
    let age_us = seen.ages_ms.iter().max().map(|it| Millis(*it).micros());
    Finding::new(
        "age in caches",
        format!("at most {}", format_seconds(LIST_LAG_US)),
        age_us.map(|it| (format_seconds(it), it <= LIST_LAG_US)),
        "workers subtract a response's age, so data is proven that much later",
    )
}

fn clock(seen: &Observations) -> Finding {
    // Slow and cached responses only make the venue's clock seem earlier.
    let offset_ms = seen.clock_offsets_ms.iter().max();
    let measured = offset_ms.map(|it| {
        let (distance_ms, side) = (it.unsigned_abs(), if *it > 0 { "ahead" } else { "behind" });
        let text = format!("{} {side}", format_seconds(Millis(distance_ms).micros()));
        (text, distance_ms <= CLOCK_OFFSET_MAX_MS)
    });
    let assumed =
        format!("within {} of this host's", format_seconds(Millis(CLOCK_OFFSET_MAX_MS).micros()));
    let effect =
        "beyond 10 s, prices are stale and candles are withheld; synchronize this host's clock";
    Finding::new("clock", assumed, measured, effect)
}

fn traffic(seen: &Observations) -> Finding {
    let books = seen.pairs.values().filter(|it| it.book.is_some()).count() as u64;
    let span_ms = seen.frame_times_ms.map_or(0, |(first, last)| last.saturating_sub(first));
    let per_book = (seen.book_bytes as u64 * 1_000).checked_div(span_ms * books);
    let measured = per_book.zip(seen.largest_response).map(|(per_book, (sent, whole))| {
        let megabytes = per_book * 86_400 / 1_000_000;
        let percent = sent * 100 / whole.max(1);
        let text =
            format!("{megabytes} MB a day for a book; REST is sent at {percent} % of its size");
        (text, per_book <= BOOK_BYTES_MAX)
    });
    let assumed = format!("at most {} MB a day for a book", BOOK_BYTES_MAX * 86_400 / 1_000_000);
    Finding::new("traffic", assumed, measured, "follow fewer pairs, or choose a smaller `depth`")
}
