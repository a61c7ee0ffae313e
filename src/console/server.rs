//! The console's routes. Each view is a page, and the same address streams its updates as server-sent events.

use crate::actions::{BreakForm, Submission};
use crate::assets;
use crate::guard::{self, AccessToken};
use crate::monitor::Monitor;
use crate::page::{PageAddress, ViewKind};
use crate::sources::PageSources;
use crate::sources::market::ScopeCopy;
use crate::trends::{self, Trends};
use crate::views::market::chart::ChartChoices;
use crate::views::{self, Rejection};
use axum::extract::{DefaultBodyLimit, Form, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::sse::{Event, Sse};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get};
use axum::{Json, Router, middleware};
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use cryptorun_view::signing::KeyFile;
use futures_util::{Stream, stream};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const RENDER_INTERVAL: Duration = Duration::from_millis(300);
const FORM_BYTES_MAX: usize = 64 << 10;

/// The shared state from which pages are rendered.
pub struct Console {
    /// The name in the user's certificate.
    pub user: String,
    pub signing_key: KeyFile,
    pub monitor: Monitor,
    pub trends: watch::Sender<Trends>,
    pub sources: PageSources,
}

impl Console {
    pub fn new(monitor: Monitor, user: String, signing_key: PathBuf) -> Self {
        // A prompt on the console's terminal would leave the browser waiting without a word.
        let signing_key = KeyFile { path: signing_key, may_prompt: false };
        Self {
            user,
            signing_key,
            monitor,
            trends: watch::Sender::default(),
            sources: PageSources::default(),
        }
    }

    pub async fn poll(&self) {
        tokio::join!(self.monitor.run(), trends::sample(&self.monitor, &self.trends));
    }
}

type Shared = State<Arc<Console>>;
type Parameters = Query<BTreeMap<String, String>>;

pub fn router(console: Arc<Console>, token: AccessToken) -> Router {
    let home = format!("/{token}/");
    let mut router = Router::new().route(&format!("/{token}"), get(Redirect::to(&home)));
    for view in ViewKind::ALL {
        router = router.route(&format!("{home}{}", view.path()), handlers(view));
    }
    assets::serve(router.route(&format!("{home}candles"), get(candles)), &home, &assets::CONSOLE)
        .fallback((StatusCode::NOT_FOUND, "the console has no such page\n"))
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .layer(middleware::from_fn_with_state(token, guard::admit))
        .with_state(console)
}

fn handlers(view: ViewKind) -> MethodRouter<Arc<Console>> {
    let read = get(move |State(console): Shared, Query(query): Parameters, headers: HeaderMap| {
        show(console, PageAddress { view, query }, headers)
    });
    match view {
        ViewKind::Approvals => read.post(submit),
        ViewKind::Market => read.post(decide_break),
        _ => read,
    }
}

async fn show(console: Arc<Console>, page: PageAddress, headers: HeaderMap) -> Response {
    match headers.get(header::ACCEPT).is_some_and(|it| it == "text/event-stream") {
        true => Sse::new(updates(console, page)).into_response(),
        false => Html(views::document(&console, &page, None).await).into_response(),
    }
}

/// Streams the rendered page as an event whenever its content changes, and sends heartbeat events in between.
fn updates(
    console: Arc<Console>,
    page: PageAddress,
) -> impl Stream<Item = Result<Event, Infallible>> {
    stream::unfold((console, page, String::new()), |(console, page, sent)| async move {
        if !sent.is_empty() {
            tokio::time::sleep(RENDER_INTERVAL).await;
        }
        let html = views::document(&console, &page, None).await;
        let event = match html == sent {
            true => Event::default().event("unchanged").data("-"),
            false => Event::default().data(&html),
        };
        Some((Ok(event), (console, page, html)))
    })
}

async fn submit(
    State(console): Shared,
    Query(query): Parameters,
    Form(submission): Form<Submission>,
) -> Response {
    let page = PageAddress { view: ViewKind::Approvals, query };
    match submission.send(&page, &console).await {
        Ok((index, result)) => {
            console.monitor.wait_for(index).await;
            Redirect::to(&result.link()).into_response()
        }
        Err(failure) => {
            reject(&console, &page, Rejection { submission: Some(submission), failure }).await
        }
    }
}

async fn decide_break(
    State(console): Shared,
    Query(query): Parameters,
    Form(form): Form<BreakForm>,
) -> Response {
    let page = PageAddress { view: ViewKind::Market, query };
    match form.send(&page, &console).await {
        Ok(()) => Redirect::to(&page.link()).into_response(),
        Err(failure) => reject(&console, &page, Rejection { submission: None, failure }).await,
    }
}

/// Returns the points of the market page's chart. The page itself says why there are none.
async fn candles(State(console): Shared, Query(query): Parameters) -> Response {
    let page = PageAddress { view: ViewKind::Market, query };
    let points = async {
        let snapshot = console.monitor.cluster().snapshot()?;
        let choices = ChartChoices::of(&page, snapshot.status.at.wall);
        let read =
            choices.read(&console.sources.market, &ScopeCopy::choose(&snapshot, &page)?).await;
        Some(choices.points(&*read?.value?))
    };
    Json(points.await).into_response()
}

async fn reject(console: &Console, page: &PageAddress, rejection: Rejection) -> Response {
    let status = match (&rejection.failure, rejection.failure.exit()) {
        (Failure::Refused(problem), _) => {
            StatusCode::from_u16(problem.status).unwrap_or(StatusCode::CONFLICT)
        }
        (_, Exit::Usage) => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, Html(views::document(console, page, Some(&rejection)).await)).into_response()
}
