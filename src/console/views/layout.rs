//! The frame of every page: navigation, the state of the connection, and a rejected form's cause.

use super::widgets::{Mood, badge, clock, old_label};
use super::{Rejection, nodes};
use crate::monitor::{Cluster, Connection};
use crate::page::{Page, View};
use maud::{DOCTYPE, Markup, html};

pub fn render(
    user: &str,
    cluster: &Cluster,
    page: &Page,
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
            }
            body data-address=(page.link()) {
                header #header {
                    a.skip href="#main" { "Skip to content" }
                    p.brand { img src="icon.svg" alt="" width="22" height="22"; strong { "cryptorun" } @if snapshot.is_some() { span { (name) } } }
                    nav #views aria-label="Views" {
                        @for view in View::ALL {
                            a href=(Page::new(view).link()) aria-current=[(view == page.view).then_some("page")] {
                                (view.title())
                                @if view == View::Approvals && pending > 0 {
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
                    div #nodes { (nodes::render(cluster, page.view == View::Overview)) }
                    div #content .old[staleness.is_some()] {
                        @if let Some(label) = staleness { (label) }
                        div #view .stack { (content) }
                    }
                }
            }
        }
    }
}

fn connection(cluster: &Cluster) -> Markup {
    match (cluster.connection(), cluster.snapshot()) {
        (Connection::Confirmed, Some(it)) => {
            badge(Mood::Good, format_args!("Live {} UTC", clock(it.status.at.wall)))
        }
        (Connection::NoQuorum, _) => badge(Mood::Bad, "No quorum"),
        (Connection::Unreachable, _) => badge(Mood::Bad, "Disconnected"),
        _ => badge(Mood::Busy, "Connecting"),
    }
}

/// Returns the label for a view that no quorum has confirmed recently.
fn staleness(cluster: &Cluster) -> Option<Markup> {
    let reading =
        &cluster.shown().filter(|_| cluster.connection() != Connection::Confirmed)?.reading;
    let at = &reading.value.as_ref()?.status.at;
    Some(old_label(
        reading.age() + at.age.to_duration(),
        &format!("This is the last state that {} knew.", at.via),
    ))
}
