//! HTTP handlers for the audit log.

use super::HttpState;
use super::extract::{Number, PathParam, QueryParams, Read, parse_optional_time};
use super::json::Json;
use crate::api::AuditQuery;
use crate::problem::ApiError;
use axum::extract::State;
use cryptorun_core::model::audit::{AuditFilter, Proof, Signed};
use cryptorun_core::wire::{AuditPage, AuditVerdict};
use serde::Deserialize;

/// Limits the cost of a search, which is matched against up to 10,000 entries per request.
const SEARCH_BYTES_MAX: usize = 200;

#[derive(Deserialize)]
pub(super) struct PageQuery {
    from: Option<u64>,
    limit: Option<usize>,
    by: Option<String>,
    about: Option<String>,
    search: Option<String>,
    since: Option<String>,
    until: Option<String>,
}

impl PageQuery {
    fn filter(&mut self) -> Result<AuditFilter, String> {
        Ok(AuditFilter {
            by: self.by.take().map(|by| by.parse()).transpose()?,
            about: self.about.take(),
            search: self.search.take().map(check_search_length).transpose()?,
            since: parse_optional_time(self.since.as_deref())?,
            until: parse_optional_time(self.until.as_deref())?,
        })
    }
}

fn check_search_length(search: String) -> Result<String, String> {
    match search.len() <= SEARCH_BYTES_MAX {
        true => Ok(search),
        false => Err(format!("a search may have at most {SEARCH_BYTES_MAX} bytes")),
    }
}

pub(super) async fn page(
    State(web): State<HttpState>,
    QueryParams(mut params): QueryParams<PageQuery>,
    Read(read): Read,
) -> Result<Json<AuditPage>, ApiError> {
    let filter = params.filter().map_err(ApiError::bad_request)?;
    let which = AuditQuery { from: params.from, limit: params.limit, filter };
    web.api.audit(which, read).await.map(Json)
}

pub(super) async fn verify(
    State(web): State<HttpState>,
    Read(read): Read,
) -> Result<Json<AuditVerdict>, ApiError> {
    web.api.audit_verify(read).await.map(Json)
}

pub(super) async fn checkpoint(
    State(web): State<HttpState>,
    Read(read): Read,
) -> Result<Json<Signed>, ApiError> {
    web.api.audit_checkpoint(read).await.map(Json)
}

pub(super) async fn proof(
    State(web): State<HttpState>,
    PathParam(Number(seq)): PathParam<Number>,
    Read(read): Read,
) -> Result<Json<Proof>, ApiError> {
    web.api.audit_proof(seq, read).await.map(Json)
}
