//! The pages of the public console, for a phone's screen.

mod outcome;
mod request;

use crate::monitor::NodeSnapshot;
use crate::public::site::{ApprovalSite, Linked};
use cryptorun_core::wire::StatementStatus;
use cryptorun_view::render::text::{escape_hidden, list};
use maud::{DOCTYPE, Markup, html};

const REASON_CHARS_MAX: usize = 200;

/// Renders the requests of a link. `has_signed` is true on the page that follows an approval, which has no button.
pub async fn approval(
    site: &ApprovalSite,
    snapshot: &NodeSnapshot,
    linked: &Linked<'_>,
    has_signed: bool,
) -> String {
    let outcomes = outcome::render(site, snapshot, &linked.receipts).await;
    let promotions = || linked.waiting.iter().filter_map(|it| snapshot.promotion(it.request));
    let mut incidents = snapshot.status.incidents.iter();
    let incident =
        incidents.find(|it| promotions().any(|p| it.scopes.contains(&p.promotion.scope)));
    let signable: Vec<_> =
        linked.waiting.iter().filter(|it| request::obstacle(it, snapshot).is_none()).collect();
    // One tap must not accept a failed check in passing.
    let is_separate = |it: &StatementStatus| {
        signable.len() > 1
            && request::obstacle(it, snapshot).is_none()
            && request::failed_check(it, snapshot).is_some()
    };
    let together: Vec<_> = signable.iter().filter(|it| !is_separate(it)).collect();
    let is_outcome = linked.waiting.is_empty() || (has_signed && !linked.receipts.is_empty());
    let waiting = list(linked.waiting.iter().map(|it| it.request));
    let title = match incident {
        _ if linked.waiting.is_empty() => "Approval accepted".to_owned(),
        _ if is_outcome => format!("Not finished: {waiting} still waiting"),
        Some(incident) => incident.headline.clone(),
        None => "Approval needed".to_owned(),
    };
    let signer = linked.receipts.last().map(|it| &it.user);
    let unsigned = || {
        linked.waiting.iter().filter(|it| signer.is_some_and(|user| !it.signed_by.contains(user)))
    };
    let others =
        || linked.waiting.iter().filter(|it| together.iter().all(|one| one.request != it.request));
    let content = html! {
        @if let Some(incident) = incident.filter(|_| !is_outcome) { p { (super::incidents::format_as_sentence(&incident.effect)) } }
        @if is_outcome && unsigned().next().is_some() {
            @for it in unsigned() { (request::left_out(it, snapshot)) }
            a.button.primary href="?" { "Review " (list(unsigned().map(|it| it.request))) }
        }
        (outcomes)
        @if !is_outcome {
            @for it in &linked.waiting { (request::render(it, snapshot, is_separate(it))) }
            @if !signable.is_empty() {
                label { span { "Reason, for the audit log (optional)" } input #reason maxlength=(REASON_CHARS_MAX) placeholder="approved with a passkey" autocomplete="off"; }
                @if together.len() > 1 { p.muted { "Your passkey asks once for each request." } }
                (action(html! {
                    @if !together.is_empty() {
                        @for it in others() { (request::left_out(it, snapshot)) }
                        ul.moves { @for it in &together { (request::summary(it, snapshot)) } }
                        button.primary #approve { "Approve " (list(together.iter().map(|it| it.request))) }
                    }
                }))
            }
        }
    };
    document(Some(&snapshot.status.at.cluster), &title, &content)
}

pub fn home() -> String {
    let content = html! {
        p { "To approve a request, open the link in its notice." }
        a.button href="/enroll" { "Enroll a passkey" }
    };
    document(None, "Approvals", &content)
}

pub fn enrollment() -> String {
    let content = html! {
        section.panel #create {
            p { "A passkey on this device lets you approve requests from the link in a notice." }
            label { span { "Name, as this device will list it" } input #name value="cryptorun approvals" maxlength="60" autocomplete="off"; }
        }
        section.panel #created hidden {
            h2 { "Add the passkey to the roster" }
            p { "Run this command on your own machine. The passkey can approve once enough users have signed that change." }
            pre.copy #command {}
            p { "Its fingerprint, which the approvers should compare:" }
            pre.copy #fingerprint {}
            p.muted { "This page stores nothing, so keep the command until you have run it." }
        }
        (action(html! {
            button.primary #enroll { "Create a passkey" }
            button.primary #copy hidden { "Copy the command" }
            button #share hidden { "Share" }
        }))
    };
    document(None, "Enroll a passkey", &content)
}

pub fn unknown_link() -> String {
    let content = html! {
        p { "Its request has been approved, denied or replaced, or has expired. Or the link is incomplete." }
        p { "Open the link in the latest notice, or list the waiting requests with " code { "cryptorun replication approve" } "." }
    };
    document(None, "Nothing waits at this link", &content)
}

pub fn unavailable(cause: &str) -> String {
    let content = html! {
        p data-reload { (cause) " It tries again by itself." }
        p { "You can also approve with " code { "cryptorun replication approve" } "." }
    };
    document(None, "Approvals are unavailable", &content)
}

/// Renders the bar that stays at the bottom of the screen, with the script's messages above its buttons.
fn action(buttons: Markup) -> Markup {
    html! {
        div.action {
            p.alert #message role="status" {}
            noscript { p.alert.bad { "Passkeys need JavaScript." } }
            (buttons)
        }
    }
}

fn document(cluster: Option<&str>, title: &str, content: &Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                // Chat programs show the title of a link to everyone in the channel.
                title { "cryptorun approvals" }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/console.css";
                script type="module" src="/phone.js" {}
            }
            body.phone {
                header { p.brand { img src="/icon.svg" alt="" width="22" height="22"; b { "cryptorun" } span { (cluster.unwrap_or_default()) } } }
                main.stack { h1 { (title) } (content) }
            }
        }
    };
    escape_hidden(&page.0).into_owned()
}
