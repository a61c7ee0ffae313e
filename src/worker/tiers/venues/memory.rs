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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::check::{Verdict, assess};
    use crate::ingest::feed::UnreadableFrame;
    use crate::ingest::settings::VenueSettings;
    use cryptorun_platform::web::WebClient;

    #[tokio::test]
    async fn the_pace_and_unreadable_frames_outlast_the_process() {
        let (folder, venue) = (tempfile::tempdir().unwrap(), VenueId::Kraken);
        let platform = Platform::real(folder.path().to_owned());
        let text = r#"{"channel":"trade","type":"update","data":7}"#.to_owned();
        let frame = UnreadableFrame { at: platform.clock.wall(), text, instrument: None };
        let unreadable_frames = [Arc::new(frame)].into();
        let report =
            FeedReport { undecodable_frames: 1, unreadable_frames, ..FeedReport::default() };
        let (_sender, report) = watch::channel(Arc::new(report));
        let start = || {
            let limits = VenueSettings::of(venue).adapter().capabilities().rest;
            let (clock, web) = (platform.clock.clone(), Arc::new(WebClient::new().unwrap()));
            let rest = RestClient::new(clock, web, "http://127.0.0.1:1", limits).unwrap();
            VenueMemory::restore(platform.clone(), venue, Arc::new(rest), report.clone())
        };
        let (memory, stop) = (start(), CancellationToken::new());
        memory.rest.restore_slowdown(8.0);
        stop.cancel();
        memory.keep(stop).await;
        assert_eq!(start().rest.slowdown(), 8.0);

        let saved = std::fs::read_to_string(folder.path().join("unreadable-kraken.jsonl")).unwrap();
        let findings = assess(&Recording::parse(&saved).unwrap());
        let differing = findings.iter().filter(|it| it.verdict == Verdict::Differs);
        assert_eq!(Vec::from_iter(differing.map(|it| it.name)), ["frames"]);

        std::fs::write(folder.path().join("pace-kraken.json"), "{").unwrap();
        assert_eq!(start().rest.slowdown(), 1.0);
    }
}
