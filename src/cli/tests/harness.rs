//! The CLI test harness: captured output streams, and a mock cluster of in-process routers.

use crate::invocation::{Checker, Host};
use crate::output::screen::Screen;
use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::routing::MethodRouter;
use clap::{CommandFactory, Parser};
use cryptorun_client::api::transport::{
    Event, Events, Method, Reply, Request, SendError, Transport,
};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::wire::{Simulation, SimulationRequest};
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::settings::{Reader, SettingsError};
use cryptorun_view::args::ClientArgs;
use cryptorun_view::client::CliClient;
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use cryptorun_view::terminal::TerminalInfo;
use futures_util::StreamExt;
use http_body_util::BodyExt;
use std::collections::BTreeMap;
use std::io::{Cursor, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tower::ServiceExt;

/// Stands in for the top-level parser of `main`: the client commands and one server command.
#[derive(Debug, Parser)]
#[command(name = "cryptorun")]
pub struct Program {
    #[command(subcommand)]
    pub verb: ProgramCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum ProgramCommand {
    /// Run a node
    Node {
        /// A server option with the same name as the client option `--output`
        #[arg(long, short)]
        output: Option<String>,
    },
    /// Manage users
    User(Box<crate::verb::CommandGroup<crate::UserVerb>>),
    #[command(flatten)]
    Client(Box<crate::Verb>),
}

/// The behaviour of one mock endpoint.
#[derive(Clone)]
pub enum TestNode {
    /// Responds through the router.
    Up(Router),
    /// Refuses connections.
    Down,
    /// Accepts connections and never responds.
    Frozen,
    /// Handles every request, but loses the response to anything other than a GET.
    LosesResponses(Router),
}

/// Mock endpoints by address, with the order in which the client tries them.
#[derive(Clone, Default)]
pub struct MockCluster {
    nodes: BTreeMap<String, TestNode>,
    endpoint_order: Vec<String>,
    sent_requests: Arc<Mutex<Vec<String>>>,
}

impl MockCluster {
    /// Returns a cluster of one healthy node.
    pub fn of(router: Router) -> Self {
        Self::default().node("a:1", TestNode::Up(router))
    }

    /// Returns a cluster of one healthy node with these routes.
    pub fn with_routes<const N: usize>(routes: [(&str, MethodRouter); N]) -> Self {
        Self::of(
            routes.into_iter().fold(Router::new(), |all, (path, route)| all.route(path, route)),
        )
    }

    /// Appends an endpoint to the client's list.
    pub fn node(self, at: &str, node: TestNode) -> Self {
        let mut more = self.unlisted_node(at, node);
        more.endpoint_order.push(at.to_owned());
        more
    }

    /// Adds a process that is not in the client's endpoint list, such as a worker or a redirect target.
    pub fn unlisted_node(mut self, at: &str, node: TestNode) -> Self {
        self.nodes.insert(at.to_owned(), node);
        self
    }

    /// Returns each request sent so far as `host METHOD path`, in order.
    pub fn sent_requests(&self) -> Vec<String> {
        self.sent_requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn client(&self) -> CliClient {
        let random = Arc::new(SeededRandom::new(7));
        CliClient::new(self.endpoint_order.clone(), Arc::new(self.clone()), random)
            .with_hedged_reads(cryptorun_view::client::HEDGE_AFTER)
            .waiting_for_elections()
    }
}

#[async_trait]
impl Transport for MockCluster {
    async fn send(
        &self,
        at: &str,
        request: &Request,
        within: Duration,
    ) -> Result<Reply, SendError> {
        let line = format!("{at} {} {}", request.method.as_str(), request.path);
        self.sent_requests.lock().unwrap_or_else(PoisonError::into_inner).push(line);
        let (router, delivers_response) = match self.nodes.get(at) {
            None => return Err(SendError::NotSent(format!("{at} is no host"))),
            Some(TestNode::Down) => {
                return Err(SendError::NotSent("connection refused".to_owned()));
            }
            Some(TestNode::Frozen) => {
                tokio::time::sleep(within).await;
                return Err(SendError::NoAnswer("timed out".to_owned()));
            }
            Some(TestNode::Up(router)) => (router, true),
            Some(TestNode::LosesResponses(router)) => (router, request.method == Method::Get),
        };
        let mut made =
            axum::http::Request::builder().method(request.method.as_str()).uri(&request.path);
        for (name, value) in &request.headers {
            made = made.header(name, value);
        }
        let made = made.body(Body::from(request.body.clone())).unwrap();
        let mut reply = router.clone().oneshot(made).await.unwrap();
        if reply.status() == 404 && request.path == "/v1/roster" {
            reply = axum::response::IntoResponse::into_response(axum::Json(
                cryptorun_core::wire::RosterStatus::default(),
            ));
        }
        if !delivers_response {
            return Err(SendError::NoAnswer("connection reset".to_owned()));
        }
        let (parts, body) = reply.into_parts();
        Ok(Reply {
            status: parts.status.as_u16(),
            headers: parts
                .headers
                .iter()
                .map(|(n, v)| (n.to_string(), v.to_str().unwrap().to_owned()))
                .collect(),
            body: body.collect().await.unwrap().to_bytes(),
        })
    }

    async fn events(&self, at: &str, path: &str) -> Result<Result<Events, Reply>, SendError> {
        let reply = self.send(at, &Request::new(Method::Get, path), Duration::MAX).await?;
        let body = String::from_utf8_lossy(&reply.body).into_owned();
        let events: Vec<_> = body.split("\n\n").filter_map(Event::parse).map(Ok).collect();
        match reply.status {
            200 => Ok(Ok(futures_util::stream::iter(events).boxed())),
            _ => Ok(Err(reply)),
        }
    }
}

/// The exit code and captured output of a command.
#[derive(Debug, PartialEq, Eq)]
pub struct CliOutput {
    pub exit: Exit,
    pub out: String,
    pub err: String,
}

/// Runs a command line non-interactively, with unlimited output width.
pub async fn run(cluster: &MockCluster, line: &str) -> CliOutput {
    run_on(cluster, line, TerminalInfo::default(), "").await
}

/// Runs a command line without a cluster or client settings.
pub async fn run_offline(line: &str) -> CliOutput {
    let no_cluster = |_: &_| Err(Failure::usage("this needs no cluster"));
    run_with(&no_cluster, line, TerminalInfo::default(), "").await
}

/// Returns a handler that responds to every GET with `body`.
pub fn serve<T: serde::Serialize + Clone + Send + Sync + 'static>(body: T) -> MethodRouter {
    axum::routing::get(async move || axum::Json(body))
}

#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

/// Runs a command line, split at whitespace, on the given terminal with `input` as stdin.
pub async fn run_on(
    cluster: &MockCluster,
    line: &str,
    terminal: TerminalInfo,
    input: &str,
) -> CliOutput {
    let client = cluster.client();
    let connect = move |args: &ClientArgs| Ok(client.clone().with_request(args.request.clone()));
    run_with(&connect, line, terminal, input).await
}

/// Like [`run_on`], but builds the client with `connect`.
pub async fn run_with(
    connect: &(dyn Fn(&ClientArgs) -> Result<CliClient, Failure> + Sync),
    line: &str,
    terminal: TerminalInfo,
    input: &str,
) -> CliOutput {
    let out = CapturedOutput::default();
    let (exit, err) = run_to(connect, line, terminal, input, Box::new(out.clone())).await;
    CliOutput { exit, out: out.text(), err }
}

/// Like [`run_with`], but writes stdout to `out`. Returns the exit code and stderr.
pub async fn run_to(
    connect: &(dyn Fn(&ClientArgs) -> Result<CliClient, Failure> + Sync),
    line: &str,
    terminal: TerminalInfo,
    input: &str,
    out: Box<dyn Write + Send>,
) -> (Exit, String) {
    let program = Program::try_parse_from(line.split_whitespace());
    let program = program.unwrap_or_else(|error| panic!("{line}: {error}"));
    let err = CapturedOutput::default();
    let input = Box::new(Cursor::new(input.to_owned()));
    let screen = Screen::new(terminal, out, Box::new(err.clone()), input);
    let exit = match program.verb {
        ProgramCommand::Client(verb) => crate::dispatch(*verb, &host(), screen, connect).await,
        ProgramCommand::User(it) => crate::dispatch_user(it.verb, it.client, screen, connect).await,
        ProgramCommand::Node { .. } => panic!("{line} is no client's verb"),
    };
    (exit, err.text())
}

pub fn host() -> Host {
    Host { command_definition: Program::command(), checker: Box::new(StubChecker) }
}

/// A [`Checker`] for files with a single key, `name`.
struct StubChecker;

impl Checker for StubChecker {
    fn check(&self, path: &Path) -> Result<String, SettingsError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| SettingsError::Unreadable { path: path.to_owned(), source })?;
        let reader = Reader::parse(&path.display().to_string(), &text)?;
        Ok(reader.build(|r| r.string("name").example("demo").required())?)
    }

    fn read_cluster_config(&self, path: &Path) -> Result<ClusterConfig, SettingsError> {
        self.check(path).map(|_| super::fixtures::config())
    }

    fn format_cluster_config(&self, config: &ClusterConfig) -> String {
        format!("cluster: {}\n", config.name)
    }

    fn simulate(&self, folder: &Path, _: &SimulationRequest) -> Result<Simulation, Failure> {
        Err(Failure::usage(format!("{} has no incident", folder.display())))
    }
}

#[derive(Clone, Default)]
struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

impl CapturedOutput {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl Write for CapturedOutput {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
