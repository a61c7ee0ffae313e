//! The frame of every page: the navigation, the state of the connection, and the error message for a rejected form.

use super::widgets::{DisplaySeverity, badge, stale_label, time_of_day};
use super::{Rejection, nodes};
use crate::monitor::{Connection, PolledCluster};
use crate::page::{PageAddress, ViewKind};
use maud::{DOCTYPE, Markup, html};

pub fn render(
    user: &str,
    cluster: &PolledCluster,
    page: &PageAddress,
    rejection: Option<&Rejection>,
    content: &Markup,
) -> Markup {
    let snapshot = cluster.snapshot();
    let pending = snapshot.as_ref().map_or(0, |it| it.me.waiting.len() + it.me.rules.len());
    let name = snapshot.as_ref().map_or("cryptorun", |it| &it.status.at.cluster);
    let role = snapshot.as_ref().and_then(|it| {
        it.me.grants.iter().map(|grant| grant.role).reduce(|a, b| if b.includes(a) { b } else { a })
    });
    let staleness = staleness(cluster);
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { @if pending > 0 { "(" (pending) ") " } (page.view.title()) " · " (name) }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href="console.css";
                script type="module" src="console.js" {}
                @if page.view == ViewKind::Market {
                    link rel="stylesheet" href="market.css";
                    script type="module" src="chart.js" {}
                }
            }
            body data-address=(page.link()) {
                header #header {
                    a.skip href="#main" { "Skip to content" }
                    p.brand { img src="icon.svg" alt="" width="22" height="22"; strong { "cryptorun" } @if snapshot.is_some() { span { (name) } } }
                    nav #views aria-label="Views" {
                        @for view in ViewKind::ALL {
                            a href=(PageAddress::new(view).link()) aria-current=[(view == page.view).then_some("page")] {
                                (view.title())
                                @if view == ViewKind::Approvals && pending > 0 {
                                    " " span.count { (pending) span.unseen { " waiting for you" } }
                                }
                            }
                        }
                    }
                    p.session { span #connection { (connection(cluster)) } span { (user) @if let Some(role) = role { " · " (role) } } }
                }
                main #main tabindex="-1" {
                    h1.unseen { (page.view.title()) }
                    div #offline role="alert" data-keep {}
                    div #notice data-keep {
                        @if let Some(rejection) = rejection {
                            pre.alert.bad role="alert" tabindex="-1" autofocus { (rejection.failure.text().trim_end()) }
                        }
                    }
                    div #nodes { (nodes::render(cluster, page.view == ViewKind::Overview)) }
                    div #content .old[staleness.is_some()] {
                        @if let Some(label) = staleness { (label) }
                        div #view .stack { (content) }
                    }
                }
            }
        }
    }
}

fn connection(cluster: &PolledCluster) -> Markup {
    match (cluster.connection(), cluster.snapshot()) {
        (Connection::Confirmed, Some(it)) => badge(
            DisplaySeverity::Good,
            format_args!("Live {} UTC", time_of_day(it.status.at.wall)),
        ),
        (Connection::NoQuorum, _) => badge(DisplaySeverity::Bad, "No quorum"),
        (Connection::Unreachable, _) => badge(DisplaySeverity::Bad, "Disconnected"),
        _ => badge(DisplaySeverity::Busy, "Connecting"),
    }
}

/// Returns a warning label if no quorum has recently confirmed the displayed cluster state.
fn staleness(cluster: &PolledCluster) -> Option<Markup> {
    let node =
        cluster.displayed_node().filter(|_| cluster.connection() != Connection::Confirmed)?;
    let at = &node.reading.value.as_ref()?.status.at;
    let cause = format!("This is the last state that {} knew.", at.via);
    Some(stale_label(node.reading.age() + at.age.to_duration(), &cause))
}
