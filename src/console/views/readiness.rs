//! The Overview's panel about recovery: backups, drills, disks and certificates.

use super::widgets::{DisplaySeverity, badge, command, panel};
use crate::monitor::NodeSnapshot;
use cryptorun_view::render::readiness::{backups, drills};
use cryptorun_view::render::table::{Cell, Tone};
use maud::{Markup, html};

/// A topic's state, the topic, and a line about it.
pub type Finding = (DisplaySeverity, &'static str, String);

pub fn findings(snapshot: &NodeSnapshot) -> Vec<Finding> {
    let status = &snapshot.status;
    let topic = |name, cells: Vec<Cell>, without: (DisplaySeverity, &str)| match cells.is_empty() {
        true => vec![(without.0, name, without.1.to_owned())],
        false => cells.into_iter().map(|it| (it.tone.into(), name, it.text)).collect(),
    };
    let disks = snapshot.regions.iter().filter_map(|it| {
        let space = it.report.as_ref()?.space?;
        let [free, size] = [space.free, space.size].map(|it| it as f64 / 1e9);
        let severity =
            if space.is_nearly_full() { DisplaySeverity::Warn } else { DisplaySeverity::Good };
        Some((severity, "disk", format!("{}: {free:.1} of {size:.1} GB free", it.region)))
    });
    let due = status.expiring.iter().chain(&status.expiring_approvers);
    let due = due.map(|it| Cell::toned(it, Tone::Warn)).collect();
    [
        topic("backups", backups(status), (DisplaySeverity::Neutral, "none is recorded")),
        topic("drills", drills(status), (DisplaySeverity::Neutral, "none is scheduled")),
        disks.collect(),
        topic("certificates", due, (DisplaySeverity::Good, "none is due for renewal")),
    ]
    .concat()
}

pub fn render(findings: &[Finding]) -> Markup {
    panel(
        "readiness",
        "Readiness",
        html! { ul.findings { @for (severity, topic, text) in findings { li { (badge(*severity, topic)) span { (text) } } } } (command("cryptorun status")) },
    )
}
