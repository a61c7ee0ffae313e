//! Fetches a page of candles, and the evidence for its intervals without a candle.

use super::{HistoryError, VenueHistory};
use crate::candles::{
    self, CandleList, CandleOffer, CandlePage, CandleRequest, OtherCandles, PageDraft,
};
use crate::model::Source;
use crate::rest::Priority;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::lock;

/// How long a list of another interval is kept for a pair's further pages.
const OTHER_CANDLES_MAX_AGE: Millis = Millis::mins(30);

impl VenueHistory {
    /// Returns the page even if a request for evidence fails. It then covers less, and the rest is requested again.
    pub(super) async fn candle_page(
        &self,
        source: &Source,
        request: CandleRequest,
        priority: Priority,
    ) -> Result<CandlePage, HistoryError> {
        let (offer, now) = (CandleOffer::of(source.venue), self.rest.wall_time());
        let wider = request.widened(&offer, now.micros());
        let list = self.candle_list(source, &wider, priority).await?;
        let mut draft = PageDraft::new(offer, request.times_us, list);
        for minutes in draft.other_intervals() {
            let key = (source.symbol.clone(), minutes);
            if draft.request_for_other(minutes).is_some() {
                let mut cached = lock(&self.other_candles);
                cached.retain(|_, (at, _)| now.since(*at) < OTHER_CANDLES_MAX_AGE);
                cached.get(&key).inspect(|(_, it)| draft.compare_with_other(it));
            }
            if let Some(request) = draft.request_for_other(minutes)
                && let Ok(list) = self.candle_list(source, &request, priority).await
            {
                let candles = OtherCandles::of(&offer, &list);
                draft.compare_with_other(&candles);
                lock(&self.other_candles).insert(key, (now, candles));
            }
        }
        if draft.wants_trades()
            && let Ok(trades) = self.latest_trades(&source.symbol, priority).await
        {
            draft.compare_with_trades(&trades);
        }
        Ok(draft.finish())
    }

    async fn candle_list(
        &self,
        source: &Source,
        request: &CandleRequest,
        priority: Priority,
    ) -> Result<CandleList, HistoryError> {
        let path = candles::path(source, request);
        let response = self.rest.get_dated(priority, source.symbol.as_str(), &path).await?;
        Ok(CandleList::decode(source.venue, request, &response)?)
    }
}
