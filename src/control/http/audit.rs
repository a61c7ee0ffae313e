//! HTTP handlers for the audit log.

use super::extract::parse_optional_time;
use super::{ApiCall, Json, JsonResult};
use crate::problem::{ApiResult, RequestFailure};
use crate::service::AuditQuery;
use cryptorun_core::model::audit::{AuditFilter, Proof, Signed};
use cryptorun_core::wire::{AuditPage, AuditVerdict};
use serde::Deserialize;

/// The maximum length of a search text. It limits the cost of matching the text against up to 10,000 audit entries per
/// request.
const SEARCH_BYTES_MAX: usize = 200;

#[derive(Deserialize)]
struct PageQuery {
    from: Option<u64>,
    limit: Option<usize>,
    by: Option<String>,
    about: Option<String>,
    search: Option<String>,
    since: Option<String>,
    until: Option<String>,
}

pub(super) async fn page(call: ApiCall) -> JsonResult<AuditPage> {
    let (query, read): (PageQuery, _) = (call.query()?, call.read_options()?);
    let filter = AuditFilter {
        by: query.by.map(|by| by.parse()).transpose().map_err(RequestFailure::bad_request)?,
        mentioned_object: query.about,
        search: query.search.map(check_search_length).transpose()?,
        since: parse_optional_time(query.since)?,
        until: parse_optional_time(query.until)?,
    };
    let page = AuditQuery { from: query.from, limit: query.limit, filter };
    call.service.audit(page, read).await.map(Json)
}

pub(super) async fn verify(call: ApiCall) -> JsonResult<AuditVerdict> {
    call.service.audit_verify(call.read_options()?).await.map(Json)
}

pub(super) async fn checkpoint(call: ApiCall) -> JsonResult<Signed> {
    call.service.audit_checkpoint(call.read_options()?).await.map(Json)
}

pub(super) async fn proof(call: ApiCall) -> JsonResult<Proof> {
    call.service.audit_proof(call.number()?, call.read_options()?).await.map(Json)
}

fn check_search_length(search: String) -> ApiResult<String> {
    if search.len() > SEARCH_BYTES_MAX {
        let reason = format!("a search may have at most {SEARCH_BYTES_MAX} bytes");
        return Err(RequestFailure::bad_request(reason));
    }
    Ok(search)
}
