//! Keeps two small files for each venue in the data folder: the pace that the venue accepts, and the last frames that
//! could not be read. Both may be deleted at any time.

use crate::ingest::feed::FeedReport;
use crate::ingest::model::VenueId;
use crate::ingest::recording::Recording;
use crate::ingest::rest::RestClient;
use cryptorun_platform::{Platform, disk};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const SAVE_EVERY: Duration = Duration::from_secs(5);
/// Unreadable frames may never stop, and their file may have megabytes.
const SAVES_PER_SAVE_OF_FRAMES: u32 = 12;

pub(super) struct VenueMemory {
    platform: Platform,
    venue: VenueId,
    rest: Arc<RestClient>,
    report: watch::Receiver<Arc<FeedReport>>,
    saved_slowdown: f64,
}

#[derive(Serialize, Deserialize)]
struct SavedPace {
    slowdown: f64,
}

impl VenueMemory {
    /// Gives `rest` the pace that an earlier process has saved. Blocks.
    pub fn restore(
        platform: Platform,
        venue: VenueId,
        rest: Arc<RestClient>,
        report: watch::Receiver<Arc<FeedReport>>,
    ) -> Self {
        let bytes = platform.disk.read(&pace_file(venue)).unwrap_or_default();
        if let Ok(SavedPace { slowdown }) = serde_json::from_slice(&bytes) {
            rest.restore_slowdown(slowdown);
        }
        Self { platform, venue, saved_slowdown: rest.slowdown(), rest, report }
    }

    /// Saves each change until `stop`, and once more then.
    pub async fn keep(mut self, stop: CancellationToken) {
        let (mut saved_frames, mut saves_to_skip) = (0, 0_u32);
        loop {
            let is_last = stop.run_until_cancelled(tokio::time::sleep(SAVE_EVERY)).await.is_none();
            let slowdown = self.rest.slowdown();
            if std::mem::replace(&mut self.saved_slowdown, slowdown) != slowdown {
                let text = serde_json::to_string(&SavedPace { slowdown }).unwrap_or_default();
                self.save(pace_file(self.venue), text).await;
            }
            let report = Arc::clone(&self.report.borrow());
            saves_to_skip = saves_to_skip.saturating_sub(1);
            let is_due = (is_last || saves_to_skip == 0) && !report.unreadable_frames.is_empty();
            if is_due && report.undecodable_frames != saved_frames {
                (saved_frames, saves_to_skip) =
                    (report.undecodable_frames, SAVES_PER_SAVE_OF_FRAMES);
                let frames = report.unreadable_frames.iter().map(|it| &**it);
                let text = Recording::of_unreadable_frames(self.venue, frames).to_text();
                self.save(format!("unreadable-{}.jsonl", self.venue).into(), text).await;
            }
            if is_last {
                return;
            }
        }
    }

    async fn save(&self, path: PathBuf, text: String) {
        let disk = Arc::clone(&self.platform.disk);
        let write = move || {
            if let Err(error) = disk::replace(&*disk, &path, text.as_bytes()) {
                tracing::warn!(file = %path.display(), %error, "cannot save a file about a venue");
            }
        };
        self.platform.spawn.blocking(Box::new(write)).await;
    }
}

fn pace_file(venue: VenueId) -> PathBuf {
    format!("pace-{venue}.json").into()
}
