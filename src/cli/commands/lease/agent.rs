//! `lease agent`: holds a lease, or observes which region holds it, on behalf of long-running local programs.

use super::endpoint::{self, HeldTokenAndDeadline, LeaseResponder, ListenAddress, Listener};
use super::map_io_error;
use clap::Args;
use cryptorun_client::api::{ApiError, Client};
use cryptorun_client::lease::{Candidate, Tenure};
use cryptorun_client::watch::HolderWatch;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::ScopeStatus;
use cryptorun_platform::clock::SystemClock;
use cryptorun_platform::shutdown::Shutdown;
use cryptorun_view::args::{ClientArgs, parse_region, parse_span};
use cryptorun_view::client::credentials;
use cryptorun_view::failure::Failure;
use cryptorun_view::render::text::list;
use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Allowed range of `--max-validity`. A switchover waits for the agent's last response to expire, and is rolled back if
/// that takes 30 s.
const VALIDITY_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(25);
const CLIENT_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Args)]
pub struct Agent {
    /// Application scope to hold, or a scope such as warm/global to follow
    scope: ScopeId,
    /// Loopback address or path of a Unix socket
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7420")]
    listen: ListenAddress,
    /// Also serve /live and /ready on this port of all addresses, for Kubernetes or a load balancer
    #[arg(long, value_name = "PORT")]
    probe_port: Option<NonZeroU16>,
    /// Follow an application scope instead of holding it
    #[arg(long)]
    follow: bool,
    /// Region to answer for when following [default: the certificate's]
    #[arg(long, value_parser = parse_region)]
    region: Option<RegionName>,
    /// How long a response to a program stays valid at most; a switchover waits for the last response to expire
    #[arg(long, value_name = "SPAN", default_value = "2s", value_parser = parse_max_validity)]
    max_validity: Duration,
    /// Report the holder as degraded when no program has asked for this long
    #[arg(long, value_name = "SPAN", default_value = "60s", value_parser = parse_span)]
    client_timeout: Duration,
}

pub async fn run(args: Agent, client: &ClientArgs) -> Result<u8, Failure> {
    let follows = args.follow || !args.scope.is_application();
    if args.region.is_some() && !follows {
        return Err(Failure::usage(
            "a holder's region comes from its certificate; --region needs --follow",
        ));
    }
    let (endpoints, tls) = credentials(client)?;
    let shutdown = Shutdown::on_signals().map_err(map_io_error("listen for signals"))?;
    let listener = Listener::bind(&args.listen)
        .await
        .map_err(map_io_error("listen on the address of --listen"))?;
    let responder =
        LeaseResponder::new(args.scope.clone(), args.max_validity, Arc::new(SystemClock));
    let mut servers = JoinSet::new();
    servers.spawn(listener.serve(Arc::clone(&responder)));
    if let Some(port) = args.probe_port {
        let server = endpoint::serve_probes(port.get(), Arc::clone(&responder));
        servers.spawn(server.map_err(map_io_error("listen on the port of --probe-port"))?);
    }
    let ended = if follows {
        tokio::spawn(Arc::clone(&tls).watch(shutdown.token()));
        let region = args.region.clone().unwrap_or_else(|| tls.id().region.into());
        let following = follow(Client::over_tls(endpoints, &tls), &args.scope, &region, &responder);
        shutdown.token().run_until_cancelled(following).await.unwrap_or(Ok(()))
    } else {
        let candidate = Candidate::join(args.scope.clone(), endpoints, &tls)?;
        let ended = hold_lease(&candidate, &args, &responder, &shutdown).await;
        candidate.leave().await;
        ended
    };
    servers.abort_all();
    if let ListenAddress::Unix(path) = &args.listen {
        drop(std::fs::remove_file(path));
    }
    ended.map(|()| 0)
}

async fn hold_lease(
    candidate: &Candidate,
    args: &Agent,
    responder: &LeaseResponder,
    shutdown: &Shutdown,
) -> Result<(), Failure> {
    let stop = shutdown.token();
    while let Some(tenure) = stop.run_until_cancelled(candidate.acquire()).await {
        let tenure = tenure?;
        tracing::info!(scope = %args.scope, token = tenure.fencing_token(), "holding the lease");
        tenure.started();
        tokio::select! {
            reason = tenure.must_stop() => tracing::info!(?reason, "no longer holding the lease"),
            () = stop.cancelled() => {}
            () = publish_lease_deadlines(&tenure, responder) => {}
            () = monitor_clients(candidate, responder, args.client_timeout) => {}
        }
        responder.withdraw().await;
    }
    Ok(())
}

async fn publish_lease_deadlines(tenure: &Tenure, responder: &LeaseResponder) {
    let mut deadline = tenure.deadline();
    loop {
        responder.set_lease(
            deadline.map(|until| HeldTokenAndDeadline { token: tenure.fencing_token(), until }),
        );
        deadline = tenure.next_deadline(deadline).await;
    }
}

/// Reports the holder as degraded while no client queries the agent. Otherwise an agent whose program has died would
/// keep the scope from a region where the program runs.
async fn monitor_clients(candidate: &Candidate, responder: &LeaseResponder, timeout: Duration) {
    loop {
        match (responder.time_since_last_request() > timeout, candidate.has_failure()) {
            (true, false) => {
                let cause = format!("no program has asked the agent for {}", Millis::from(timeout));
                tracing::warn!(cause, "reporting this holder as degraded");
                candidate.report_failure(cause, true);
            }
            (false, true) => candidate.clear_failure(),
            _ => {}
        }
        tokio::time::sleep(CLIENT_POLL_INTERVAL).await;
    }
}

async fn follow(
    client: Client,
    scope: &ScopeId,
    region: &RegionName,
    responder: &LeaseResponder,
) -> Result<(), Failure> {
    let scope = match client.get::<ScopeStatus>(&format!("/v1/scopes/{scope}")).await {
        Ok(status) if status.regions.contains_key(region) => status.scope,
        Ok(status) => {
            let members: Vec<&RegionName> = status.regions.keys().collect();
            let hint = format!("pass --region with one of: {}", list(&members));
            return Err(Failure::usage_hint(
                format!("region {region} can never hold {scope}"),
                hint,
            ));
        }
        Err(refusal @ ApiError::Refused(_)) => return Err(refusal.into()),
        Err(error) => {
            tracing::warn!(%error, "cannot reach the cluster; retrying");
            scope.clone()
        }
    };
    let watch = HolderWatch::new(client, scope, Arc::new(SystemClock));
    let mut holders = watch.subscribe();
    let publish = async {
        while holders.changed().await.is_ok() {
            let own = holders.borrow_and_update().clone().filter(|holder| holder.region == *region);
            responder.set_lease(own.and_then(|it| {
                Some(HeldTokenAndDeadline { token: it.fencing_token?, until: it.valid_until })
            }));
        }
    };
    tokio::select! {
        Err(refusal) = watch.run() => Err(refusal.into()),
        () = publish => Ok(()),
    }
}

fn parse_max_validity(text: &str) -> Result<Duration, Failure> {
    let valid = Some(parse_span(text)?).filter(|it| VALIDITY_RANGE.contains(it));
    valid.ok_or_else(|| Failure::usage("must be from 100ms to 25s"))
}
