//! Tests of successive evaluations of one rule.

use super::*;
use crate::ingest::history::HistoryError;
use cryptorun_core::model::universe::{UniverseFilter, UniverseRule};
use cryptorun_core::types::amount::Amount;

/// A holder and the cluster's record.
struct Rig {
    selector: Selector,
    task: UniverseTask,
    members: BTreeSet<Symbol>,
}

impl Rig {
    fn new(min_turnover: Option<u64>, top: Option<u32>) -> Self {
        let rule = UniverseRule {
            patterns: ["*/USD".parse().unwrap()].into(),
            exclude: ["USDT/*".parse().unwrap()].into(),
            min_turnover: min_turnover.map(Amount),
            top,
        };
        let task = UniverseTask {
            scope: "warm/global".parse().unwrap(),
            venue: "kraken".to_owned(),
            revision: 1,
            is_evaluated: false,
            problem: None,
            filter: UniverseFilter { rule, ..UniverseFilter::default() },
        };
        Self { selector: Selector::default(), task, members: BTreeSet::new() }
    }

    fn see(&mut self, text: &str) -> String {
        self.evaluate(&market(text))
    }

    /// Applies one evaluation, and returns its changes as text.
    fn evaluate(&mut self, market: &VenueMarket) -> String {
        let Selection { entered, left, problem } =
            self.selector.select(&self.task, &self.members, market);
        self.task.is_evaluated |= problem.is_none();
        self.members = &(&self.members | &entered) - &left.keys().cloned().collect();
        let entered = entered.iter().map(|it| format!("+{}", it.base()));
        let left = left.iter().map(|(it, exit)| format!("-{}:{}", it.base(), exit.as_str()));
        entered.chain(left).chain(problem).collect::<Vec<_>>().join(" ")
    }
}

/// Builds a market from entries such as `A=100`, `B=100,suspended` or, without a ticker, `C=`.
fn market(text: &str) -> VenueMarket {
    let (mut pairs, mut turnovers) = (BTreeMap::new(), Turnovers::new());
    for entry in text.split_whitespace() {
        let (name, rest) = entry.split_once('=').unwrap();
        let symbol: Symbol = name.parse().or_else(|_| format!("{name}/USD").parse()).unwrap();
        let (turnover, status) = rest.split_once(',').unwrap_or((rest, ""));
        turnovers.extend(turnover.parse::<f64>().ok().map(|it| (symbol.clone(), it)));
        let status = match status {
            "unlisted" => continue,
            "suspended" => PairStatus::Suspended,
            "delisted" => PairStatus::Delisted,
            _ => PairStatus::Trading,
        };
        pairs.insert(symbol, status);
    }
    VenueMarket { pairs, turnovers: Some(Ok(turnovers)) }
}

#[test]
fn top_counts_only_traded_pairs_that_match() {
    let listed = "USDT=900 A/EUR=800 S=700,suspended D=600,delisted A=100 B=300 C=200";
    assert_eq!(Rig::new(None, Some(2)).see(listed), "+B +C");
    assert_eq!(Rig::new(Some(200), None).see(listed), "+B +C");
    assert_eq!(Rig::new(None, None).see(listed), "+A +B +C");
}

#[test]
fn pairs_at_the_edge_do_not_flap() {
    let mut top = Rig::new(None, Some(2));
    assert_eq!(top.see("A=900 B=100 C=99"), "+A +B");
    assert_eq!(top.see("A=900 B=70 C=130"), "");
    assert_eq!(top.see("A=900 B=70 C=141"), "+C -B:below_rule");
    assert_eq!(top.see("A=900 B=130 C=70"), "");

    let mut least = Rig::new(Some(100), None);
    assert_eq!(least.see("A=900 B=99"), "+A");
    assert_eq!(least.see("A=900 B=100"), "+B");
    assert_eq!(least.see("A=900 B=50"), "");
    assert_eq!(least.see("A=900 B=49"), "-B:below_rule");
    assert_eq!(least.see("A=900 B=99"), "");
}

#[test]
fn changed_rule_applies_exactly() {
    let mut rig = Rig::new(Some(100), None);
    assert_eq!(rig.see("A=900 B=120"), "+A +B");
    (rig.task.filter.rule.min_turnover, rig.task.is_evaluated) = (Some(Amount(150)), false);
    assert_eq!(rig.see("A=900 B=120"), "-B:rule_changed");
}

#[test]
fn suspended_pair_stays_and_a_delisted_one_makes_room() {
    let mut rig = Rig::new(Some(10), Some(2));
    assert_eq!(rig.see("A=900 B=100 C=50"), "+A +B");
    assert_eq!(rig.see("A=900 B=0,suspended C=50"), "");
    assert_eq!(rig.see("A=900 B=100,delisted C=50"), "+C -B:delisted");
}

#[test]
fn absent_pair_is_delisted_once_two_lists_and_the_tickers_lack_it() {
    let mut rig = Rig::new(None, None);
    assert_eq!(rig.see("A=9 B=9"), "+A +B");
    assert!(!rig.selector.needs_turnover(&rig.task));
    for listed in ["A=9", "A=9 B=9", "A=9 B=9,unlisted", "A=9 B=9,unlisted"] {
        assert_eq!(rig.see(listed), "", "{listed}");
    }
    assert!(rig.selector.needs_turnover(&rig.task));
    assert_eq!(rig.see("A=9"), "-B:delisted");
    assert!(!rig.selector.has_missing_pairs());
}

#[test]
fn empty_cut_and_failed_responses_drop_no_pair() {
    let mut rig = Rig::new(Some(5), Some(9));
    rig.see("A=9 B=9 C=9 D=9 E=9 F=9 G=9 H=9");
    for _ in 0..3 {
        assert_eq!(rig.see(""), "the venue's list of pairs is empty");
    }
    for _ in 0..3 {
        assert!(rig.see("A=9 B=9").starts_with("the venue's list lacks 6 of the 8 selected pairs"));
    }
    assert_eq!(rig.see("A=9 B= C= D= E= F= G= H="), "");
    let zeros = "A=0 B=0 C=0 D=0 E=0 F=0 G=0 H=0";
    assert_eq!(rig.see(zeros), "the venue reports no turnover for any pair");
    let turnovers = Some(Err(HistoryError::Unavailable("timeout")));
    let failed = VenueMarket { turnovers, ..market(&format!("{zeros},delisted")) };
    assert_eq!(rig.evaluate(&failed), "-H:delisted the turnovers are unavailable: timeout");
    assert_eq!(rig.members.len(), 7);
}
