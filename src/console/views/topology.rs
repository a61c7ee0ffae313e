//! The diagram of regions and the links between them.

use super::widgets::DisplaySeverity;
use super::widgets::DisplaySeverity::{Bad, Busy, Good, Neutral, Warn};
use crate::monitor::NodeSnapshot;
use cryptorun_core::machine::diagnose::Class;
use cryptorun_core::types::link_stats::Reach;
use cryptorun_core::types::region::Link;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::RegionStatus;
use maud::{Markup, html};
use std::f64::consts::{FRAC_PI_2, TAU};

/// A region's report about its network links is ignored once it is older than this.
const REPORT_AGE_MAX: Millis = Millis::secs(15);
/// The lowest health score, in permille, that is shown as healthy. It tolerates a few failed requests.
const HEALTHY_MIN: u32 = 900;

pub fn render(snapshot: &NodeSnapshot) -> Markup {
    let regions = &snapshot.regions;
    let places: Vec<(i32, i32)> =
        (0..regions.len()).map(|place| centre(place, regions.len())).collect();
    let height = places.iter().map(|(_, y)| y + 42).max().unwrap_or(0);
    let pairs = (0..regions.len()).flat_map(|a| (0..a).map(move |b| (b, a)));
    html! {
        svg.topology viewBox={ "0 0 400 " (height) } role="list" aria-label="Regions and links" {
            @for (a, b) in pairs {
                @let ((severity, text), (x1, y1), (x2, y2)) = (link(&regions[a], &regions[b]), places[a], places[b]);
                g class={ "link " (severity.class()) } role="listitem" aria-label={ (regions[a].region) " to " (regions[b].region) ": " (text) } {
                    line x1=(x1) y1=(y1) x2=(x2) y2=(y2) {}
                    g transform={ "translate(" ((x1 + x2) / 2) " " ((y1 + y2) / 2) ")" } {
                        rect x="-39" y="-13" width="78" height="26" rx="13" {}
                        text y="5" { @if severity != Good { (severity.icon()) " " } (text) }
                    }
                }
            }
            @for (region, (x, y)) in regions.iter().zip(&places) {
                @let (severity, text) = state(snapshot, region);
                @let held = snapshot.status.scopes.iter().filter(|it| it.holder.as_ref() == Some(&region.region)).count();
                g class={ "region " (severity.class()) } role="listitem" transform={ "translate(" (x) " " (y) ")" } {
                    rect x="-73" y="-39" width="146" height="78" rx="10" {}
                    text.name y="-14" { (region.region) }
                    text.state y="7" { (severity.icon()) " " (text) }
                    text.note y="27" {
                        @if snapshot.status.at.leader.as_ref() == Some(&region.region) { "leader · " }
                        (held) @if held == 1 { " scope" } @else { " scopes" }
                    }
                }
            }
        }
    }
}

/// Returns the centre of a region's box. The regions lie on an ellipse, with the first at the top.
fn centre(place: usize, count: usize) -> (i32, i32) {
    let angle = TAU * place as f64 / count as f64 - FRAC_PI_2;
    let width = if count <= 3 { 144.0 } else { 125.0 };
    ((200.0 + width * angle.cos()).round() as i32, (182.0 + 140.0 * angle.sin()).round() as i32)
}

fn state(snapshot: &NodeSnapshot, region: &RegionStatus) -> (DisplaySeverity, String) {
    let diagnosed = snapshot.status.diagnoses.iter().find_map(|it| match &it.class {
        Class::Drained { region: of } if *of == region.region => Some((Neutral, "drained")),
        Class::RegionLost { region: of } if *of == region.region => {
            Some(if it.confirmed { (Bad, "LOST") } else { (Warn, "silent") })
        }
        Class::WorkerDown { region: of } if *of == region.region => Some((Bad, "worker down")),
        _ => None,
    });
    let (severity, text) = match (diagnosed, region.link) {
        _ if !snapshot.is_confirmed() => (Neutral, "unconfirmed"),
        (Some(diagnosed), _) => diagnosed,
        (None, Link::Isolated { .. }) => (Bad, "cut off"),
        (None, Link::Reconciling { .. }) => (Busy, "catching up"),
        (None, Link::Connected) if region.health >= HEALTHY_MIN => (Good, "healthy"),
        (None, Link::Connected) => {
            return (Warn, format!("health {} %", region.health / 10));
        }
    };
    (severity, text.to_owned())
}

/// Returns the severity and the label of the network link between two regions, judged by the worse of its two
/// directions. The label is the nodes' round-trip time, unless the nodes or the workers cannot connect.
fn link(a: &RegionStatus, b: &RegionStatus) -> (DisplaySeverity, String) {
    let (mut rtt_us, mut is_down, mut is_data_down) = (None, false, false);
    for (from, to) in [(a, b), (b, a)] {
        let is_recent = from.reported.is_some_and(|age| age <= REPORT_AGE_MAX);
        let Some(report) = from.report.as_ref().filter(|_| is_recent) else { continue };
        match report.control.get(&to.region).map(|path| path.reach) {
            Some(Reach::Up { rtt_us: measured }) => rtt_us = rtt_us.max(Some(measured)),
            Some(Reach::Down { .. }) => is_down = true,
            None => {}
        }
        is_data_down |=
            report.data.get(&to.region).is_some_and(|path| path.down_for() > Millis::ZERO);
    }
    match rtt_us {
        _ if is_down => (Bad, "down".to_owned()),
        _ if is_data_down => (Warn, "no data".to_owned()),
        Some(rtt_us) => (Good, Millis(rtt_us.div_ceil(1000)).to_string()),
        None => (Neutral, "unknown".to_owned()),
    }
}
