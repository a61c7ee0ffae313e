//! A block of loopback ports for one lab, checked before anything is started.

use cryptorun_platform::os::describe_port_owner;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

/// The ports that [`reserve_free_block`] searches: below those of the demo and the Python scenarios, and below
/// the ephemeral ports, which any outgoing connection may take.
const FREE_PORT_RANGE: std::ops::Range<u16> = 11_000..17_000;

/// A range of loopback ports that were all free when it was created, handed out one at a time.
#[derive(Debug)]
pub struct PortBlock {
    next: u32,
    end: u32,
    count: u16,
}

#[derive(Debug, thiserror::Error)]
pub enum PortError {
    #[error("port {port} is taken by {holder}; stop it, or choose another base port")]
    Taken { port: u16, holder: String },
    #[error("port {port} cannot be listened on")]
    Refused { port: u16, source: io::Error },
    #[error("{count} ports from {base} on are more than there are")]
    OutOfRange { base: u16, count: u16 },
    #[error("all {count} ports of the block are used")]
    Exhausted { count: u16 },
    #[error("no block of {count} ports is free")]
    NoFreeBlock { count: u16 },
}

impl PortBlock {
    /// Checks that the ports `base..base + count` are free. The error names the first busy port and its process.
    pub fn check_free(base: u16, count: u16) -> Result<Self, PortError> {
        let (start, end) = (u32::from(base), u32::from(base) + u32::from(count));
        if base == 0 || end > 65_536 {
            return Err(PortError::OutOfRange { base, count });
        }
        for port in base..=u16::try_from(end - 1).unwrap_or(u16::MAX) {
            match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                Ok(_free) => {}
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    let holder = describe_port_owner(port).unwrap_or("another process".into());
                    return Err(PortError::Taken { port, holder });
                }
                Err(source) => return Err(PortError::Refused { port, source }),
            }
        }
        Ok(Self { next: start, end, count })
    }

    /// Returns the loopback address with the next unused port.
    pub fn next_address(&mut self) -> Result<SocketAddr, PortError> {
        match u16::try_from(self.next) {
            Ok(port) if self.next < self.end => {
                self.next += 1;
                Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
            }
            _ => Err(PortError::Exhausted { count: self.count }),
        }
    }
}

/// Finds `count` consecutive free ports, and returns the first.
///
/// The returned listener occupies the port after the block. Until it is dropped, other searches skip the block, even
/// while its ports are unbound, such as before a lab starts or while a process is down.
pub fn reserve_free_block(count: u16) -> Result<(u16, TcpListener), PortError> {
    let bases = (FREE_PORT_RANGE.start..FREE_PORT_RANGE.end.saturating_sub(count))
        .step_by(usize::from(count) + 1);
    let mut reserved = bases.filter_map(|base| {
        Some((base, TcpListener::bind((Ipv4Addr::LOCALHOST, base + count)).ok()?))
    });
    let free = reserved.find(|(base, _)| PortBlock::check_free(*base, count).is_ok());
    free.ok_or(PortError::NoFreeBlock { count })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, to name the owner of a port")]
    fn busy_port_error_names_the_port_and_process() {
        let holder = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = holder.local_addr().unwrap().port();
        let error = PortBlock::check_free(taken, 1).unwrap_err();
        let expected = format!("port {taken} is taken by pid {} ", std::process::id());
        assert!(error.to_string().starts_with(&expected), "{error}");
    }

    #[test]
    fn a_reserved_block_is_not_found_again() {
        let (first, _reservation) = reserve_free_block(64).unwrap();
        assert!(reserve_free_block(64).unwrap().0.abs_diff(first) > 64);
    }

    #[test]
    fn a_block_hands_out_each_port_once() {
        // No port is bound here: any process may take a free port between its discovery and its check.
        let mut block = PortBlock { next: 65_535, end: 65_536, count: 1 };
        assert_eq!(block.next_address().unwrap().port(), 65_535);
        assert!(matches!(block.next_address(), Err(PortError::Exhausted { .. })));
        assert!(matches!(PortBlock::check_free(65_500, 100), Err(PortError::OutOfRange { .. })));
    }
}
