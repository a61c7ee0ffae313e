//! Matches perpetual contracts to spot pairs. A name is not enough: it may stand for a multiple, or for another asset.

use crate::ingest::funding::{Contract, FundingVenue};
use crate::ingest::model::{Quote, Source};
use cryptorun_archive::tables::funding::MatchedContract;
use std::collections::BTreeMap;
use std::sync::Arc;

const DOLLARS: [&str; 3] = ["USD", "USDT", "USDC"];
/// By how much the prices may differ. A sampled book's price can be minutes old.
const PRICE_TOLERANCE: f64 = 0.05;

pub(super) struct Match {
    pub contract: Contract,
    pub stored: Arc<MatchedContract>,
    /// The name under which the tables record the times that they cover.
    pub source: String,
    /// The amount of the asset in one unit of the contract.
    pub amount: f64,
}

pub(super) fn mid_price(quote: Quote) -> f64 {
    (quote.bid.price as f64).midpoint(quote.ask.price as f64)
        / 10_f64.powi(quote.price_scale.into())
}

/// Returns at most one contract for each asset: of several, the one with the most open interest.
pub(super) fn match_contracts<'a>(
    venue: FundingVenue,
    mut contracts: Vec<Contract>,
    prices: impl Iterator<Item = (&'a Source, f64)>,
) -> Vec<Match> {
    let mut by_asset = BTreeMap::<&str, Vec<(&Source, f64)>>::new();
    for (source, price) in prices.filter(|(it, _)| DOLLARS.contains(&it.symbol.quote())) {
        by_asset.entry(source.symbol.base()).or_default().push((source, price));
    }
    contracts.sort_by(|a, b| (b.open_interest * b.price).total_cmp(&(a.open_interest * a.price)));
    let matched = |contract: Contract| {
        let (pairs, amount) = contract.assets().find_map(|(asset, amount)| {
            let agrees =
                |price: f64| (contract.price / amount / price - 1.0).abs() <= PRICE_TOLERANCE;
            let pairs: Vec<&Source> =
                by_asset.get(asset)?.iter().filter(|it| agrees(it.1)).map(|it| it.0).collect();
            (!pairs.is_empty()).then_some((pairs, amount))
        })?;
        by_asset.remove(pairs[0].symbol.base());
        let stored = MatchedContract {
            venue: venue.spec().name.into(),
            symbol: MatchedContract::symbol_of(&pairs[0].symbol)?,
            name: contract.name.clone(),
            pairs: pairs.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        };
        Some(Match { contract, source: stored.source(), stored: Arc::new(stored), amount })
    };
    contracts.into_iter().filter_map(matched).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::funding::HOUR;
    use crate::tiers::cold::parse_source;

    #[test]
    fn the_price_decides_what_a_name_stands_for() {
        let contracts = [
            ("kPEPE", 0.004),
            ("1INCH", 0.2),
            ("1000000MOG", 0.3),
            ("META", 600.0),
            ("BTC", 60_100.0),
        ];
        let contract = |(name, price): (&str, f64)| Contract {
            name: name.to_owned(),
            unit: name.to_owned(),
            price,
            open_interest: 1.0,
            interval: HOUR,
            predicted_rate: None,
            fixed_to: Default::default(),
            fixed_rate: None,
        };
        let prices = [
            ("kraken:PEPE/USD", 4e-6),
            ("kraken:1INCH/USD", 0.201),
            ("kraken:MOG/USD", 3e-7),
            ("coinbase:META/USD", 5.0),
            ("kraken:BTC/USD", 60_000.0),
            ("kraken:BTC/EUR", 59_000.0),
            ("binance.com:BTC/USDT", 60_050.0),
        ];
        let prices = prices.map(|(name, price)| (parse_source(name).unwrap(), price));
        let found = match_contracts(
            FundingVenue::Hyperliquid,
            contracts.map(contract).into(),
            prices.iter().map(|it| (&it.0, it.1)),
        );
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| (
                it.source.as_str(),
                it.amount,
                it.stored.pairs.as_str()
            ))),
            [
                ("hyperliquid:BTC/USD", 1.0, "kraken:BTC/USD binance.com:BTC/USDT"),
                ("hyperliquid:MOG/USD", 1e6, "kraken:MOG/USD"),
                ("hyperliquid:1INCH/USD", 1.0, "kraken:1INCH/USD"),
                ("hyperliquid:PEPE/USD", 1e3, "kraken:PEPE/USD"),
            ]
        );
    }
}
