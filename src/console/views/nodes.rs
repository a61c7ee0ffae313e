//! Shows each node's local view while the cluster has no quorum.

use super::widgets::{DisplaySeverity, badge, command, seconds, table};
use crate::monitor::{Connection, PolledCluster, PolledNode};
use crate::page::{PageAddress, ViewKind};
use cryptorun_view::render::text::{NONE, or_none};
use maud::{Markup, html};

/// Explains that the cluster has no quorum. Adds a table of the nodes on the overview page, and on any page that has
/// nothing else to show.
pub fn render(cluster: &PolledCluster, is_overview: bool) -> Markup {
    let (title, consequence) = match cluster.connection() {
        Connection::Confirmed => return html! {},
        Connection::Connecting => {
            return html! { p.muted aria-busy="true" { "Connecting to the cluster…" } };
        }
        Connection::NoQuorum => (
            "No quorum",
            "No node that this console reaches can confirm its view. Until a majority of the nodes is connected, \
             no candles or history are written and nothing can be approved. Running workers still record trades. \
             If this lasts, follow docs/runbooks/lost-quorum.md.",
        ),
        Connection::Unreachable => (
            "No node can be read",
            "The cluster may be down, or this machine may be cut off or refused. The console keeps trying.",
        ),
    };
    html! {
        section.panel.bad #quorum {
            div role="alert" { h2 { (title) } p { (consequence) } }
            @if is_overview || cluster.displayed_node().is_none() {
                (table("known", &["Node", "State", "Leader", "Term", "Applied", "Age", "Holders"], cluster.nodes.iter().map(row)))
                (command("cryptorun status --local --endpoints HOST:PORT"))
            } @else {
                p { a href=(PageAddress::new(ViewKind::Overview).link()) { "See what each node knows" } }
            }
        }
    }
}

fn row(node: &PolledNode) -> Vec<Markup> {
    let region = node.reading.value.as_ref().map(|it| &it.status.at.via);
    let name = html! { @if let Some(region) = region { strong { (region) } " " } span.muted { (node.endpoint) } };
    let Some(status) = node.recent_snapshot().map(|it| &it.status) else {
        let state = html! { (badge(DisplaySeverity::Bad, "unavailable")) " " (node.reading.error.as_deref().unwrap_or_default()) };
        return [name, state].into_iter().chain(std::iter::repeat_n(html! { (NONE) }, 5)).collect();
    };
    let at = &status.at;
    vec![
        name,
        badge(
            DisplaySeverity::Warn,
            format_args!("{} of {} voters respond", at.voters_up, at.voters),
        ),
        html! { (or_none(at.leader.as_ref())) },
        html! { (at.term) },
        html! { (at.index) },
        html! { (seconds(at.age.to_duration())) },
        html! { @for it in &status.scopes { div.whole { (it.scope) ": " (or_none(it.holder.as_ref())) } } },
    ]
}
