//! Chooses the block of loopback ports for the processes of `start`.

use crate::deploy::file::{DEFAULT_BASE_PORT, WORKER_PORT_OFFSET};
use cryptorun_platform::listener::listen;
use cryptorun_platform::os::describe_port_owner;
use cryptorun_view::failure::Failure;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

/// The distance between the node's first port and that of the simulated venues.
pub const VENUE_PORT_OFFSET: u16 = 15;
pub const CONSOLE_PORT_OFFSET: u16 = 18;
const BLOCK_SIZE: u16 = 20;
const BLOCKS_SEARCHED: u16 = 50;
/// The processes of a killed `start` hold their ports for a moment longer than it holds its lock.
const RELEASE_CHECKS: u32 = 10;
const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the first port of a free block: the `given` one, or else preferably the one that was used before.
pub async fn choose(given: Option<u16>, earlier: Option<u16>) -> Result<u16, Failure> {
    let preferred = given.or(earlier).unwrap_or(DEFAULT_BASE_PORT);
    for _ in 0..RELEASE_CHECKS {
        if earlier == Some(preferred) && check_free(preferred).is_err() {
            tokio::time::sleep(RELEASE_CHECK_INTERVAL).await;
        }
    }
    let Err(cause) = check_free(preferred) else { return Ok(preferred) };
    let mut others = (0..BLOCKS_SEARCHED).map(|block| DEFAULT_BASE_PORT + block * BLOCK_SIZE);
    match others.find(|base| given.is_none() && check_free(*base).is_ok()) {
        Some(base) => {
            say!("{cause}; using the ports from {base}");
            Ok(base)
        }
        None => Err(Failure::check_hint(cause, "choose other ports with --port")),
    }
}

pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

fn check_free(base: u16) -> Result<(), String> {
    let firsts = [0, WORKER_PORT_OFFSET, VENUE_PORT_OFFSET].map(|offset| base + offset);
    let ports = firsts.into_iter().flat_map(|first| first..first + 3);
    ports.chain([base + CONSOLE_PORT_OFFSET]).try_for_each(|port| {
        listen(loopback(port)).map(drop).map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => {
                let owner = describe_port_owner(port);
                format!("port {port} is used by {}", owner.as_deref().unwrap_or("another process"))
            }
            _ => format!("cannot listen on port {port}: {error}"),
        })
    })
}
