//! Turns batches of rows into the response of a read API route.
//!
//! Rows are read and encoded on blocking threads, one batch at a time, just ahead of the client. A stalled client
//! holds two batches and no thread. An error after the first batch aborts the response, so it never looks complete.

use crate::api::{ApiResult, WorkerApi, with_headers};
use crate::query::QueryError;
use crate::query::reads::Batches;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use cryptorun_archive::RecordBatch;
use cryptorun_archive::export::{
    Compression, Encoder, ExportFormat, ExportOptions, ExportRow, Numbers, to_batch,
};
use cryptorun_archive::file::FileError;
use cryptorun_archive::responses::DataOrigin;
use cryptorun_core::types::quality::Quality;
use futures_util::stream::{self, StreamExt, TryStreamExt};

/// Rows are encoded in slices of about this size. Smaller ones would slow down a client that reads Arrow.
const SLICE_BYTES: usize = 4 << 20;
/// About how many times as large as its columns a batch's text is.
const TEXT_GROWTH: usize = 4;

pub(in crate::api) fn export_options(
    format: ExportFormat,
    numbers: Numbers,
    request: &HeaderMap,
) -> ExportOptions {
    let accepted =
        request.get_all(header::ACCEPT_ENCODING).iter().filter_map(|it| it.to_str().ok());
    let compression = Compression::negotiate(&accepted.collect::<Vec<_>>().join(","));
    ExportOptions { format, numbers, compression }
}

impl WorkerApi {
    /// Records a failure that ends a response after its header, where the client cannot be told the cause.
    pub(super) fn record_abort(&self, error: &impl std::fmt::Display) {
        tracing::warn!(%error, "a response was aborted");
        self.read_health.record(self.platform.clock.boot(), Err(&error.to_string()));
    }

    /// Returns the result of a stream's read. A failure ends the stream, which its client then resumes.
    pub(super) fn or_abort<T>(&self, read: Result<T, impl std::fmt::Display>) -> Option<T> {
        read.inspect_err(|error| self.record_abort(error)).ok()
    }

    /// Streams batches that have the columns of `R`.
    pub(super) async fn respond<R: ExportRow>(
        &self,
        options: ExportOptions,
        origin: &DataOrigin,
        batches: Batches,
    ) -> ApiResult<Response> {
        let encoder = Encoder::new::<R>(options, &header_of(origin)).map_err(QueryError::from)?;
        let slices = batches.map_ok(move |rows| {
            stream::iter(slices(rows, options.format).map(Ok::<_, QueryError>))
        });
        let start = Some((slices.try_flatten(), encoder, self.budget.clone()));
        let bytes = stream::try_unfold(start, |state| async move {
            let Some((mut slices, mut encoder, budget)) = state else { return Ok(None) };
            let Some(rows): Option<RecordBatch> = slices.try_next().await? else {
                return Ok(Some((budget.run(move || Ok(encoder.finish()?)).await?, None)));
            };
            let (bytes, encoder) =
                budget.run(move || Ok((encoder.encode(&rows)?, encoder))).await?;
            Ok::<_, QueryError>(Some((bytes, Some((slices, encoder, budget)))))
        });
        let mut bytes = bytes.boxed();
        let first = bytes.try_next().await?;
        let api = self.clone();
        let rest = bytes.inspect_err(move |error| api.record_abort(error));
        let body = Body::from_stream(stream::iter(first.map(Ok)).chain(rest));
        Ok(with_origin(with_encoding(options, body), origin))
    }
}

fn slices(rows: RecordBatch, format: ExportFormat) -> impl Iterator<Item = RecordBatch> {
    let is_text = matches!(format, ExportFormat::Json | ExportFormat::Csv);
    let bytes = rows.get_array_memory_size() * if is_text { TEXT_GROWTH } else { 1 };
    let length = rows.num_rows().div_ceil(bytes / SLICE_BYTES + 1).max(1);
    let starts = (0..rows.num_rows()).step_by(length);
    starts.map(move |at| rows.slice(at, length.min(rows.num_rows() - at)))
}

/// Builds a response from a few rows that are in memory.
pub(super) fn respond_at_once<R: ExportRow>(
    options: ExportOptions,
    origin: &DataOrigin,
    rows: &[R],
) -> ApiResult<Response> {
    Ok(with_origin(encode_rows(options, &header_of(origin), rows)?, origin))
}

/// Builds a response without the headers of a [`DataOrigin`]. `header` is a JSON object.
pub(in crate::api) fn encode_rows<R: ExportRow>(
    options: ExportOptions,
    header: &str,
    rows: &[R],
) -> Result<Response, QueryError> {
    Ok(with_encoding(options, encode(options, header, rows)?.into()))
}

/// Returns the body of [`respond_at_once`].
pub(super) fn encode_at_once<R: ExportRow>(
    options: ExportOptions,
    origin: &DataOrigin,
    rows: &[R],
) -> Result<Vec<u8>, FileError> {
    encode(options, &header_of(origin), rows)
}

fn encode<R: ExportRow>(
    options: ExportOptions,
    header: &str,
    rows: &[R],
) -> Result<Vec<u8>, FileError> {
    let mut encoder = Encoder::new::<R>(options, header)?;
    let mut bytes = encoder.encode(&to_batch(rows)?)?;
    bytes.extend(encoder.finish()?);
    Ok(bytes)
}

/// Builds a response whose headers name the format and the compression of `body`.
pub(in crate::api) fn with_encoding(options: ExportOptions, body: Body) -> Response {
    let headers =
        [(header::CONTENT_TYPE, options.format.media_type()), (header::VARY, "accept-encoding")];
    let mut response = (headers, body).into_response();
    if let Some(compression) = options.applied_compression() {
        let coding = HeaderValue::from_static(compression.as_str());
        response.headers_mut().insert(header::CONTENT_ENCODING, coding);
    }
    response
}

fn header_of(origin: &DataOrigin) -> String {
    serde_json::to_string(origin).unwrap_or_default()
}

/// Adds the data's origin as headers, because CSV has no other place for it.
fn with_origin(response: Response, origin: &DataOrigin) -> Response {
    let tables: Vec<String> =
        origin.tables.iter().map(|(table, version)| format!("{table}={version}")).collect();
    let headers = [
        ("x-cryptorun-region", origin.region.to_string()),
        ("x-cryptorun-authority", origin.authority.clone()),
        ("x-cryptorun-token", origin.token.to_string()),
        ("x-cryptorun-position", origin.position.to_string()),
        ("x-cryptorun-staleness-ms", origin.staleness.0.to_string()),
        ("x-cryptorun-quality", origin.quality.map_or("", Quality::as_str).to_owned()),
        ("x-cryptorun-withheld", origin.withheld.len().to_string()),
        ("x-cryptorun-watermark", origin.watermark.to_string()),
        ("x-cryptorun-tables", tables.join(",")),
        ("x-cryptorun-warnings", origin.warnings.join(" | ")),
    ];
    with_headers(response, headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_archive::tables::trades::TableTrade;

    #[test]
    fn batch_of_trades_stays_whole_as_arrow_and_is_sliced_as_text() {
        let rows = to_batch(&vec![TableTrade::example(); 32_768]).unwrap();
        let lengths = |format| Vec::from_iter(slices(rows.clone(), format).map(|it| it.num_rows()));
        assert_eq!(lengths(ExportFormat::Arrow), [32_768]);
        let text = lengths(ExportFormat::Json);
        assert!(text.len() > 1 && text.iter().sum::<usize>() == 32_768, "{text:?}");
        assert_eq!(slices(rows.slice(0, 0), ExportFormat::Json).count(), 0);
    }
}
