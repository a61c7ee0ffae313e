//! The public approval page, with passkeys that sign in this process.

use super::fixtures;
use super::world::{NONCE, Script, TestResponse, between, send, wait};
use crate::public::site::ApprovalSite;
use crate::public::{PublicArgs, routes};
use axum::Router;
use axum::http::Request;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cryptorun_core::model::loss::Loss;
use cryptorun_core::model::promotion::{Kind, PromotionId};
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::statement::{ProposalId, Statement, action};
use cryptorun_core::model::users::Role;
use cryptorun_core::types::ssh::{PublicKey, challenge};
use cryptorun_core::wire::StatementStatus;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_view::failure::Failure;
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::{Arc, Mutex};

const HOST: &str = "approve.example.org";
const ORIGIN: &str = "https://approve.example.org";
/// An authenticator's flags: the user was present, and also verified.
const PRESENT: u8 = 0x01;
const VERIFIED: u8 = 0x05;

struct Passkey(EcdsaKeyPair);

impl Passkey {
    fn new() -> Self {
        let (scheme, random) = (&ECDSA_P256_SHA256_ASN1_SIGNING, SystemRandom::new());
        let encoded = EcdsaKeyPair::generate_pkcs8(scheme, &random).unwrap();
        Self(EcdsaKeyPair::from_pkcs8(scheme, encoded.as_ref(), &random).unwrap())
    }

    fn public_key(&self) -> PublicKey {
        PublicKey::of_passkey(self.0.public_key().as_ref(), HOST).unwrap()
    }

    fn assert(&self, statement: &str, flags: u8) -> Value {
        let challenge = URL_SAFE_NO_PAD.encode(challenge(statement));
        let client =
            format!(r#"{{"type":"webauthn.get","challenge":"{challenge}","origin":"{ORIGIN}"}}"#);
        let data = [digest(&SHA256, HOST.as_bytes()).as_ref(), &[flags, 0, 0, 0, 1]].concat();
        let signed = [&data[..], digest(&SHA256, client.as_bytes()).as_ref()].concat();
        let signature = self.0.sign(&SystemRandom::new(), &signed).unwrap();
        json!({ "authenticator_data": data, "client_data_json": client.as_bytes(), "signature": signature.as_ref() })
    }
}

struct TestPage {
    script: Arc<Mutex<Script>>,
    router: Router,
    passkey: Passkey,
}

impl TestPage {
    /// Starts the page of a cluster in which ben has two passkeys, and P-3 waits for him.
    async fn try_start(edit: impl FnOnce(&mut Script)) -> Result<Self, Failure> {
        let (passkey, mut script) =
            (Passkey::new(), Script { role: Role::Reader, ..Script::default() });
        let page = format!("{ORIGIN}:443");
        script.enrol_ben(&[Passkey::new().public_key(), passkey.public_key()], Some(&page));
        edit(&mut script);
        let (script, monitor) = script.connect();
        let client = monitor.client();
        let site = Arc::new(ApprovalSite::connect(monitor, client).await?);
        let router = routes::router(Arc::clone(&site));
        tokio::spawn(async move { site.poll().await });
        wait(1).await;
        Ok(Self { script, router, passkey })
    }

    async fn start() -> Self {
        Self::try_start(|_| {}).await.unwrap()
    }

    fn script<T>(&self, edit: impl FnOnce(&mut Script) -> T) -> T {
        edit(&mut self.script.lock().unwrap())
    }

    async fn get(&self, path: &str) -> TestResponse {
        send(&self.router, Request::get(path).header("host", HOST), String::new()).await
    }

    /// Returns the body that the page's script sends for P-3, with the statement and the facts on the page.
    async fn approval(&self, sign: impl FnOnce(&str) -> Value) -> Value {
        let page = self.get(&format!("/approve/{NONCE}")).await.text;
        let mut body = sign(between(&page, "<pre class=\"statement\">", "</pre>")[0]);
        let facts = between(&page, "data-facts=\"", "\"")[0].replace("&quot;", "\"");
        body["facts"] = serde_json::from_str(&facts).unwrap();
        body
    }

    async fn bens_approval(&self) -> Value {
        self.approval(|text| self.passkey.assert(text, VERIFIED)).await
    }

    async fn post(&self, nonce: &str, body: &Value) -> TestResponse {
        let request = Request::post(format!("/approve/{nonce}")).header("host", HOST);
        let request = request.header("origin", ORIGIN).header("content-type", "application/json");
        send(&self.router, request, body.to_string()).await
    }

    async fn assert_refused(&self, body: &Value, status: u16, cause: &str) {
        let response = self.post(NONCE, body).await;
        assert_eq!(response.status, status, "{}", response.text);
        assert!(response.text.contains(cause), "{}", response.text);
        assert_eq!(self.script(|it| it.change_requests.len()), 0, "nothing reaches the cluster");
    }
}

#[test]
fn page_does_not_start_with_power_or_without_tls() {
    let start = |class, listen: &str, tls: Option<&str>, key: Option<&str>| {
        let id = SpiffeId::new("example.org", "prod", class, "any", "ana").unwrap();
        let (listen, tls_cert) = (listen.parse().ok(), tls.map(Into::into));
        let args = PublicArgs { listen, tls_cert, ..PublicArgs::default() };
        args.check(&id, key.map(Path::new)).map_or_else(|it| it.text(), |_| "starts".to_owned())
    };
    let service = IdentityClass::Service;
    for (result, expected) in [
        (start(service, "[::1]:80", None, None), "starts"),
        (start(service, "0.0.0.0:443", Some("cert.pem"), None), "starts"),
        (start(service, "0.0.0.0:80", None, None), "only on loopback"),
        (start(service, "[::1]:80", None, Some("signing_key")), "must not hold a signing key"),
        (start(IdentityClass::Person, "[::1]:80", None, None), "not that of the person ana"),
        (start(IdentityClass::Worker, "[::1]:80", None, None), "not that of the worker ana"),
    ] {
        assert!(result.contains(expected), "{result}");
    }
}

#[tokio::test(start_paused = true)]
async fn page_does_not_start_above_reader_or_without_its_address() {
    type Change = fn(&mut Script);
    let changes: [(&str, Change); 4] = [
        ("has the role operator", |it| it.role = Role::Operator),
        ("has the role backup", |it| it.role = Role::Backup),
        ("signed approvals are off", |it| it.roster = None),
        ("roster set --approval-page", |it| it.enrol_ben(&[], None)),
    ];
    for (expected, change) in changes {
        let refusal = TestPage::try_start(change).await.err().unwrap().text();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn page_stops_without_a_quorum_or_with_a_higher_role() {
    type Change = fn(&mut Script);
    let changes: [(&str, Change); 2] =
        [("above reader", |it| it.role = Role::Admin), ("quorum", |it| it.has_quorum = false)];
    for (cause, change) in changes {
        let page = TestPage::start().await;
        let approval = page.bens_approval().await;
        page.script(change);
        wait(2).await;
        page.assert_refused(&approval, 503, cause).await;
        let shown = page.get(&format!("/approve/{NONCE}")).await;
        assert!(shown.status == 503 && !shown.text.contains("P-3"), "{}", shown.text);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_valid_link_on_the_own_origin_shows_anything() {
    let page = TestPage::start().await;
    let link = format!("/approve/{NONCE}");
    let cluster = page.script(|it| it.status.at.cluster.clone());
    for (method, path, host, origin, status) in [
        ("GET", link.as_str(), HOST, None, 200),
        ("GET", &format!("{link})."), HOST, None, 200),
        ("GET", &link[..link.len() - 1], HOST, None, 404),
        ("GET", "/approve/", HOST, None, 404),
        ("GET", "/approve/...", HOST, None, 404),
        ("GET", "/approve/P-3", HOST, None, 404),
        ("GET", "/", HOST, None, 200),
        ("GET", "/enroll", HOST, None, 200),
        ("GET", "/audit", HOST, None, 404),
        ("POST", "/approvals", HOST, Some(ORIGIN), 404),
        ("GET", &link, "localhost", None, 403),
        ("GET", &link, "approve.example.org:8443", None, 403),
        ("GET", &link, HOST, Some("https://example.org"), 403),
        ("POST", &link, HOST, Some("null"), 403),
        ("POST", &link, HOST, None, 403),
        ("POST", &link, HOST, Some(ORIGIN), 415),
    ] {
        let request = Request::builder().method(method).uri(path).header("host", host);
        let request = origin.iter().fold(request, |request, it| request.header("origin", *it));
        let response = send(&page.router, request, String::new()).await;
        assert_eq!(response.status, status, "{method} {path} at {host} from {origin:?}");
        let has_data =
            [&format!(">{cluster}<"), "warm/global"].iter().any(|it| response.text.contains(*it));
        assert_eq!(has_data, status == 200 && path.starts_with(&link), "{path}");
        assert_eq!(response.headers["cache-control"], "no-store");
        assert_eq!(response.headers["referrer-policy"], "no-referrer");
        let policy = response.headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'"));
    }
}

#[tokio::test(start_paused = true)]
async fn visitors_cause_at_most_one_read_a_second() {
    let page = TestPage::start().await;
    let before = page.script(|it| it.requests);
    for _ in 0..100 {
        page.get(&format!("/approve/{NONCE}")).await;
        send(&page.router, Request::get("/").header("host", "localhost"), String::new()).await;
    }
    // The clock stands still, so at most the poll that is due now runs as well.
    assert!(page.script(|it| it.requests) - before < 25);
}

#[tokio::test(start_paused = true)]
async fn passkey_approves_and_the_link_then_shows_the_outcome() {
    let page = TestPage::start().await;
    let response = page.post(NONCE, &page.bens_approval().await).await;
    assert_eq!(response.status, 200, "{}", response.text);
    let expected = (page.passkey.public_key(), Some("approved with a passkey".to_owned()));
    assert_eq!(page.script(|it| it.received_signature()), expected);

    page.script(|it| {
        (it.statements, it.status.open) = Default::default();
        it.promotion = fixtures::promotion_status(fixtures::completed_promotion());
    });
    wait(2).await;
    let outcome = page.get(&format!("/approve/{NONCE}")).await.text;
    assert!(outcome.contains("ben approved P-3") && outcome.contains("P-3 done"), "{outcome}");
    assert!(!outcome.contains("<button"));
    tokio::time::advance(std::time::Duration::from_secs(3600)).await;
    assert_eq!(page.get(&format!("/approve/{NONCE}")).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn unusable_signatures_do_not_reach_the_cluster() {
    let page = TestPage::start().await;
    let (ben, valid) = (&page.passkey, page.bens_approval().await);
    let altered =
        page.approval(|text| ben.assert(&text.replace("us-west-2", "eu-west-1"), VERIFIED));
    page.assert_refused(&altered.await, 409, "The statement has changed").await;
    let stranger = page.approval(|text| Passkey::new().assert(text, VERIFIED)).await;
    page.assert_refused(&stranger, 403, "not enrolled").await;
    let unverified = page.approval(|text| ben.assert(text, PRESENT)).await;
    page.assert_refused(&unverified, 403, "did not confirm its user").await;
    for (field, value, status) in [
        ("signature", json!([1, 2]), 400),
        ("authenticator_data", json!([]), 400),
        ("client_data_json", json!([]), 400),
        ("facts", Value::Null, 400),
        ("reason", json!("x".repeat(20_000)), 413),
    ] {
        let mut body = valid.clone();
        body[field] = value;
        page.assert_refused(&body, status, "cannot be read").await;
    }
    assert_eq!(page.post(&"0".repeat(32), &valid).await.status, 404);

    page.script(|it| it.promotion.decision.as_mut().unwrap().loss.rows += 1);
    wait(1).await;
    page.assert_refused(&valid, 409, "The facts have changed: the possible loss was").await;
    page.script(|it| it.statements[0].signed_by.push("ben".into()));
    wait(1).await;
    page.assert_refused(&valid, 409, "ben has already signed P-3").await;
}

#[tokio::test(start_paused = true)]
async fn newly_enrolled_passkey_works_at_once() {
    let (page, new) = (TestPage::start().await, Passkey::new());
    page.script(|it| it.enrol_ben(&[new.public_key()], Some(ORIGIN)));
    wait(1).await;
    let approval = page.approval(|text| new.assert(text, VERIFIED)).await;
    assert_eq!(page.post(NONCE, &approval).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn copies_of_a_signature_are_relayed_at_a_limited_rate() {
    let page = TestPage::start().await;
    let approval = page.bens_approval().await;
    let statuses =
        futures_util::future::join_all((0..50).map(|_| page.post(NONCE, &approval))).await;
    assert_eq!(statuses.iter().filter(|it| it.status == 429).count(), 30);
    assert_eq!(page.script(|it| it.change_requests.len()), 20);
    wait(5).await;
    assert_eq!(page.post(NONCE, &approval).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn link_shows_the_other_failovers_of_its_region_and_nothing_else() {
    for (kind, from, shown) in [
        (Kind::Failover, "us-east-1", vec!["P-3", "P-4"]),
        (Kind::Failover, "eu-west-1", vec!["P-3"]),
        (Kind::Switchover, "us-east-1", vec!["P-3"]),
    ] {
        let page = TestPage::try_start(|it| {
            it.lose_region();
            it.promotion.promotion.kind = Kind::Failover;
            it.enrol_ben(&[], Some(ORIGIN));
            let mut other = it.promotion.clone();
            let (id, from) = (PromotionId(4), fixtures::region(from));
            (other.promotion.id, other.promotion.kind, other.promotion.from) = (id, kind, from);
            it.status.open.push(id);
            it.data.insert("/v1/promotions/P-4", json!(other));
            for request in [ProposalId::Promotion(id), ProposalId::Rule(RuleId(1))] {
                let mut statement = Statement::new(action::PROMOTE);
                statement.push("nonce", request);
                it.statements.push(StatementStatus {
                    request,
                    statement,
                    ..it.statements[0].clone()
                });
            }
        });
        let html = page.await.unwrap().get(&format!("/approve/{NONCE}")).await.text;
        assert_eq!(between(&html, "<section class=\"panel\" id=\"", "\""), shown, "{html}");
        assert!(html.contains("<h1>us-east-1 is lost</h1>"));
        assert_eq!(html.matches("<button").count(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn rule_change_is_shown_as_text_and_can_be_approved() {
    let mut statement = Statement::new(action::CONFIGURE);
    statement.push("change", "<b>eve\u{ad}");
    statement.push("nonce", NONCE);
    let text = statement.0.clone();
    let page = TestPage::try_start(|it| {
        (it.statements[0].request, it.statements[0].statement) =
            (ProposalId::Rule(RuleId(4)), statement);
    });
    let page = page.await.unwrap();
    let html = page.get(&format!("/approve/{NONCE}")).await.text;
    assert!(html.contains("<p class=\"terms\">&lt;b&gt;eve\\u{ad}</p>"), "{html}");
    assert!(
        html.contains("change: &lt;b&gt;eve<span data-code=\"\\u{ad}\">&#173;</span>\n"),
        "{html}"
    );
    let mut approval = page.passkey.assert(&text, VERIFIED);
    approval["reason"] = json!(" as agreed ");
    assert_eq!(page.post(NONCE, &approval).await.status, 200);
    assert_eq!(page.script(|it| it.received_signature().1).unwrap(), "as agreed");
}

#[tokio::test(start_paused = true)]
async fn promotion_whose_statement_says_something_else_has_no_button() {
    let page =
        TestPage::try_start(|it| it.promotion.promotion.bound.loss_ceiling = Loss::unknown());
    let html = page.await.unwrap().get(&format!("/approve/{NONCE}")).await.text;
    assert!(html.contains("its loss limit is") && !html.contains("<button"), "{html}");
}

#[tokio::test(start_paused = true)]
async fn change_of_the_roster_is_listed_even_if_the_summary_omits_it() {
    let key = Passkey::new().public_key();
    let page = TestPage::try_start(|it| {
        let mut next = it.roster.clone().unwrap().current.unwrap();
        (next.number, next.previous) = (2, it.roster.as_ref().unwrap().first_hash);
        next.users.get_mut(&"ben".into()).unwrap().keys.insert(key.clone());
        let mut statement = Statement::new(action::CONFIGURE);
        statement.push("nonce", NONCE);
        next.write(&mut statement);
        (it.statements[0].request, it.statements[0].statement) =
            (ProposalId::Rule(RuleId(4)), statement);
    });
    let html = page.await.unwrap().get(&format!("/approve/{NONCE}")).await.text;
    assert_eq!(between(&html, "<code>", "</code>"), [format!("+ key: ben {}", key.fingerprint())]);
}
