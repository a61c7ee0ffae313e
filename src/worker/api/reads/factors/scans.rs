//! The factors of all current pairs for one finished minute, as the text of a stream's event.

use super::filter::RowFilter;
use super::{ReadableScopes, WorkerApi, with_worst_quality};
use crate::api::reads::response::encode_at_once;
use crate::query::QueryError;
use crate::query::budget::ReadSize;
use crate::query::factors::AS_OF_AGE_MAX;
use crate::query::factors::past::PastFactors;
use base64::prelude::{BASE64_STANDARD, Engine};
use cryptorun_archive::export::{ExportFormat, ExportOptions};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataOrigin, FactorRow};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use std::sync::Arc;

impl WorkerApi {
    /// Returns the scan of the minute that ends at `end`, in the form of a response of `/v1/data/factors`.
    pub(in crate::api) async fn scan_text(
        self,
        scopes: ReadableScopes,
        selection: Selection,
        end: WallTime,
        format: ExportFormat,
    ) -> Result<String, QueryError> {
        let latest = self.latest_factors(scopes.clone()).await;
        let latest = latest
            .inspect_err(|error| tracing::warn!(%error, "cannot compute the latest factors"))
            .ok();
        let api = self.clone();
        let Some(latest) = latest.filter(|it| it.origin.finished_to == Some(end)) else {
            return self.missed_scan_text(scopes, selection, end, format).await;
        };
        let encode = move || {
            let (origin, mut rows) =
                api.latest_rows(&scopes, &selection, &RowFilter::default(), &latest);
            rows.retain(FactorRow::is_current);
            event_text(origin, &rows, format)
        };
        self.budget.run(encode).await
    }

    /// Computes a scan that a later minute has replaced. Its rows state their age at the time of sending.
    async fn missed_scan_text(
        self,
        scopes: ReadableScopes,
        selection: Selection,
        end: WallTime,
        format: ExportFormat,
    ) -> Result<String, QueryError> {
        let selection = selection.during(end.micros()..end.micros() + Micros(1));
        let (reader, history) = self.candle_reader(&scopes, &selection, None).await?;
        let summary = reader.quality_summary(Interval::Hour, &selection);
        let age = self.session.reader_time().since(end);
        let origin = DataOrigin {
            position: reader.position,
            finished_to: Some(end),
            staleness: age,
            ..self.data_origin(&scopes, history.as_ref(), summary)
        };
        let (hot, sources) = (Arc::clone(&self.hot), scopes.main.sources.snapshot());
        let compute = move || {
            let chunk = PastFactors::new(reader, hot, sources, &selection, None)?.next_chunk()?;
            let mut rows: Vec<_> = chunk.into_iter().flatten().flat_map(|(_, rows)| rows).collect();
            rows.retain(|it| it.is_current() && it.in_universe == Some(true));
            for row in &mut rows {
                row.staleness.0 += age.0;
                row.current = Some(row.staleness <= AS_OF_AGE_MAX);
            }
            event_text(origin, &rows, format)
        };
        self.budget.for_size(ReadSize::Large).run(compute).await
    }
}

/// Returns a response's body on one line: JSON as it is, and other formats in Base64.
fn event_text(
    origin: DataOrigin,
    rows: &[FactorRow],
    format: ExportFormat,
) -> Result<String, QueryError> {
    let options = ExportOptions { format, ..ExportOptions::default() };
    let body = encode_at_once(options, &with_worst_quality(origin, rows), rows)?;
    Ok(match format {
        ExportFormat::Json => String::from_utf8_lossy(&body).replace('\n', ""),
        _ => BASE64_STANDARD.encode(body),
    })
}
