//! `whoami`: shows the caller's identity, roles and pending approvals.

use crate::{CommandResult, Context, Exit};
use cryptorun_core::wire::WhoAmI;
use cryptorun_view::render::text::list;

pub async fn run(context: &mut Context) -> CommandResult {
    let me: WhoAmI = context.client.get("/v1/whoami").await?;
    context.show(&me, |me, _| format_identity(me))?;
    Ok(Exit::Done)
}

fn format_identity(me: &WhoAmI) -> String {
    let mut text = format!("{}\n", me.spiffe);
    if me.grants.is_empty() {
        text.push_str("  no role: an admin of the cluster can grant one\n");
    }
    for grant in &me.grants {
        let tier = grant.tier.map_or("every tier".to_owned(), |t| t.to_string());
        let region =
            grant.region.as_ref().map_or("every region".to_owned(), |region| region.to_string());
        text.push_str(&format!("  {} for {tier}, {region}\n", grant.role));
    }
    let mut waiting: Vec<String> = me.waiting.iter().map(ToString::to_string).collect();
    waiting.extend(me.rules.iter().map(ToString::to_string));
    match waiting.is_empty() {
        true => text.push_str("no approval is pending for you\n"),
        false => text.push_str(&format!(
            "waiting for you: {} · cryptorun replication approve\n",
            list(&waiting)
        )),
    }
    text
}
