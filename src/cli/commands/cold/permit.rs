//! Requests the approval that a worker needs before it destroys stored history.

use crate::commands::replication::rules;
use crate::{Context, Exit, Failure};
use cryptorun_core::model::data_act::DataPermit;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::wire::RuleAsked;

/// Returns the permit that a worker's refusal asks for, or else the failure itself.
pub fn required_by(failure: Failure) -> Result<DataPermit, Failure> {
    match &failure {
        Failure::Refused(problem) => problem.permit.as_deref().cloned().ok_or(failure),
        _ => Err(failure),
    }
}

/// Requests and signs a permit, and prints the rule change that waits for the other approvers.
pub async fn request(
    permit: DataPermit,
    reason: Option<String>,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let (asked, change) = (RuleAsked::Data(permit.clone()), RuleDiff::Data(permit));
    let exit = rules::request_permit(asked, change, reason, context).await?;
    // The caller's signature was the last one for a request that another admin had made.
    Ok(exit.unwrap_or_else(|| {
        context.screen.print_stderr("the change is approved, and the worker is making it");
        Exit::Done
    }))
}
