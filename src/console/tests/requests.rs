use super::world::TestConsole;
use crate::page::ViewKind;
use axum::http::Request;
use cryptorun_archive::responses::FactorRow;
use cryptorun_core::model::users::Actor;

#[tokio::test(start_paused = true)]
async fn only_the_token_on_loopback_from_the_same_origin_is_admitted() {
    let world = TestConsole::start(|_| {}).await;
    let (home, own) = (format!("/{}/", world.token), "127.0.0.1:7000");
    let cases = [
        (home.clone(), own, None, 200),
        (home.clone(), "localhost:8000", Some("http://localhost:8000"), 200),
        (format!("/{}", world.token), own, None, 303),
        (format!("{home}console.js"), own, None, 200),
        (format!("{home}nothing"), own, None, 404),
        ("/".to_owned(), own, None, 403),
        ("/console.js".to_owned(), own, None, 403),
        (format!("{}/", &home[..32]), own, None, 403),
        (format!("/{}/", "0".repeat(32)), own, None, 403),
        (home.clone(), "example.com:7000", None, 403),
        (home.clone(), "127.0.0.1.example.com", None, 403),
        (home.clone(), "example.com@localhost", None, 403),
        (home.clone(), "", None, 403),
        (home.clone(), own, Some("http://127.0.0.1:7001"), 403),
        (home.clone(), own, Some("null"), 403),
    ];
    for (path, host, origin, status) in cases {
        let request = Request::builder().uri(&path).header("host", host);
        let request =
            origin.iter().fold(request, |request, origin| request.header("origin", *origin));
        let response = world.send(request, String::new()).await;
        assert_eq!(response.status, status, "{path} at {host} from {origin:?}");
        let policy = response.headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'"));
    }
}

#[tokio::test(start_paused = true)]
async fn markup_and_invisible_characters_stay_text_in_every_view() {
    const HOSTILE_TEXT: &str = "<i x=\"\u{202e}";
    let world = TestConsole::start(|script| {
        let promotion = &mut script.promotion.promotion;
        (promotion.reason, promotion.requester) =
            (Some(HOSTILE_TEXT.into()), Actor::Person(HOSTILE_TEXT.into()));
        script.status.todo.push(HOSTILE_TEXT.to_owned());
        script.audit(HOSTILE_TEXT, HOSTILE_TEXT);
        super::data::serve(script, vec![super::data::source(HOSTILE_TEXT)], Vec::new());
        let row = FactorRow {
            symbol: HOSTILE_TEXT.to_owned(),
            reason: HOSTILE_TEXT.to_owned(),
            ..FactorRow::default()
        };
        script.data.get_mut("/v1/data/factors").unwrap()["rows"] = serde_json::json!([row]);
    })
    .await;
    let query =
        ["search", "symbol", "venue", "to"].map(|name| format!("{name}=%3Ci+x%3D%22")).join("&");
    for view in ViewKind::ALL {
        for address in [view.path().to_owned(), format!("{}?{query}", view.path())] {
            let page = world.page(&address).await;
            assert!(page.contains("&lt;i x=&quot;\\u{202e}"), "{address}: {page}");
            assert!(!page.contains("<i ") && !page.contains('\u{202e}'), "{address}: {page}");
            assert!(!page.contains(&world.token.to_string()));
        }
    }
}
