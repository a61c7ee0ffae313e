//! The style sheets, scripts and images, which are built into the program.

use axum::Router;
use axum::http::header;
use axum::routing::get;

/// A file's name, media type and content.
pub type Asset = (&'static str, &'static str, &'static str);

const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: Asset = ("console.css", CSS, include_str!("assets/console.css"));
const ICON: Asset = ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg"));

pub const CONSOLE: [Asset; 8] = [
    STYLE,
    ICON,
    ("market.css", CSS, include_str!("assets/market.css")),
    ("console.js", SCRIPT, include_str!("assets/console.js")),
    ("patch.js", SCRIPT, include_str!("assets/patch.js")),
    ("chart.js", SCRIPT, include_str!("assets/chart.js")),
    ("lightweight-charts.js", SCRIPT, include_str!("assets/vendor/lightweight-charts.js")),
    ("chart-licence.txt", "text/plain; charset=utf-8", include_str!("assets/vendor/LICENSE")),
];
pub const PHONE: [Asset; 3] = [STYLE, ICON, ("phone.js", SCRIPT, include_str!("assets/phone.js"))];

/// Adds a route for each asset. `folder` ends in a slash.
pub fn serve<S: Clone + Send + Sync + 'static>(
    router: Router<S>,
    folder: &str,
    assets: &[Asset],
) -> Router<S> {
    assets.iter().fold(router, |router, &(name, kind, text)| {
        router.route(&format!("{folder}{name}"), get(([(header::CONTENT_TYPE, kind)], text)))
    })
}
