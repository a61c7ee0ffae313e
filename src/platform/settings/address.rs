//! Parsing and normalization of `host:port` addresses.

use super::InvalidValue;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// Parses the address at which other hosts reach a process. Wildcard addresses are rejected.
pub fn parse_address(text: &str) -> Result<String, InvalidValue> {
    let address = parse_endpoint(text)?;
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err(format!(
            "{host} is a wildcard address: write the address at which other hosts reach it"
        )
        .into()),
        _ => Ok(address),
    }
}

/// Parses a `host:port` endpoint to dial, dropping the `https://` prefix and trailing slash of a pasted URL.
pub fn parse_endpoint(text: &str) -> Result<String, InvalidValue> {
    let text = text.trim();
    let plain = match text.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => rest,
        Some((scheme, _)) => {
            return Err(
                format!("uses {scheme}, but connections use mutual TLS: write host:port").into()
            );
        }
        None => text,
    };
    let plain = plain.strip_suffix('/').unwrap_or(plain);
    if plain.contains('/') {
        return Err("must be host:port, without a path".into());
    }
    if plain.contains('@') {
        return Err("must be host:port, without a user; certificates carry the identity".into());
    }
    reject_unbracketed_ipv6(plain)?;
    let (host, port) = plain.rsplit_once(':').ok_or("must be host:port")?;
    let number = port.parse::<u16>().ok().filter(|port| *port > 0);
    let number = number.ok_or("must be host:port, with a port from 1 to 65535")?;
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let fits = match bracketed {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || "[]:,".contains(c))
        }
    };
    if !fits {
        return Err("must be host:port".into());
    }
    Ok(format!("{host}:{number}"))
}

/// Parses the IP address and port on which a process listens.
pub fn parse_listen(text: &str) -> Result<SocketAddr, InvalidValue> {
    let text = text.trim();
    reject_unbracketed_ipv6(text)?;
    text.parse().map_err(|_| {
        let port = text.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        let port = port.unwrap_or(7400);
        format!(
            "must be an IP address of this machine and a port: 127.0.0.1:{port}, or 0.0.0.0:{port} for \
             all of its addresses").into()
    })
}

/// Rejects an IPv6 address without brackets, because `::1:7400` may or may not include a port.
fn reject_unbracketed_ipv6(text: &str) -> Result<(), InvalidValue> {
    if text.starts_with('[') || text.matches(':').count() < 2 {
        return Ok(());
    }
    let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
    let bracketed = match (text.parse::<Ipv6Addr>(), host.parse::<Ipv6Addr>()) {
        (_, Ok(_)) => format!("[{host}]:{port}"),
        (Ok(_), _) => format!("[{text}]:7400"),
        _ => return Ok(()),
    };
    Err(format!("an IPv6 address needs brackets before its port: {bracketed}").into())
}
