//! The route for the current spread and depth of this region's order books.

use super::hot::{BooksQuery, requested_books};
use super::{ApiCall, ApiResult, Params};
use axum::Json;
use cryptorun_archive::tables::liquidity::HotLiquidity;

/// Returns the liquidity of one symbol or of all. For each symbol, the preferred venue comes first.
pub(super) async fn liquidity(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<BooksQuery>,
) -> ApiResult<Json<Vec<HotLiquidity>>> {
    let ranked = api.hot.ranked_quotes(requested_books(&api, &peer, q)?);
    let rows = ranked.into_iter().map(|(source, _)| {
        let (venue, symbol) = (source.venue.to_string(), source.symbol.to_string());
        HotLiquidity::new(api.region.clone(), venue, symbol, api.hot.current_liquidity(&source))
    });
    Ok(Json(rows.collect()))
}
