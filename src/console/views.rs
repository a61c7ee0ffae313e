//! Renders pages. `maud` escapes every value, and the wording comes from the command line's `render` module.
//!
//! The console's JavaScript updates a page's content in place. Every element that contains a form control has an `id`,
//! so that the control keeps its focus and input when the elements around it change.

mod approvals;
mod audit;
mod charts;
mod data;
mod evidence;
mod heat_map;
mod incidents;
mod layout;
pub mod market;
mod move_scope;
mod nodes;
mod overview;
pub mod phone;
mod promotion;
mod readiness;
mod topology;
mod widgets;

use crate::actions::Submission;
use crate::page::{PageAddress, ViewKind};
use crate::server::Console;
use cryptorun_view::failure::Failure;
use cryptorun_view::render::text::escape_hidden;
use maud::html;

/// A rejected form submission. The page shows the error and keeps the reason that the user typed.
pub struct Rejection {
    pub submission: Option<Submission>,
    pub failure: Failure,
}

/// Renders a whole HTML document. Invisible characters, which could disguise a user's text, are shown as escapes.
pub async fn document(
    console: &Console,
    page: &PageAddress,
    rejection: Option<&Rejection>,
) -> String {
    let (cluster, sources) = (console.monitor.cluster(), &console.sources);
    let mut address = page.clone();
    let content = match (cluster.snapshot(), page.view) {
        (None, _) => html! {},
        (Some(snapshot), ViewKind::Overview) => overview::render(
            &snapshot,
            &console.user.as_str().into(),
            cluster.connection(),
            &console.trends.borrow(),
        ),
        (Some(snapshot), ViewKind::Market) => {
            let content;
            (content, address) = market::render(&sources.market, &snapshot, page).await;
            content
        }
        (Some(snapshot), ViewKind::Approvals) => {
            approvals::render(console, &snapshot, page, rejection).await
        }
        (Some(snapshot), ViewKind::Promotion) => {
            promotion::render(&sources.promotions, &snapshot, page).await
        }
        (Some(snapshot), ViewKind::Data) => data::render(&sources.market, &snapshot, page).await,
        (Some(snapshot), ViewKind::Audit) => audit::render(&sources.audit, &snapshot, page).await,
    };
    escape_hidden(&layout::render(&console.user, &cluster, &address, rejection, &content).0)
        .into_owned()
}
