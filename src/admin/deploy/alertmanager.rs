//! The `alertmanager` key of `deploy.yaml`: where Prometheus sends its alerts.

use super::file::{InvalidAddress, host_name};
use serde_json::{Value, json};

const DEFAULT_PORT: u16 = 9093;

#[derive(Clone, Debug, PartialEq)]
pub struct Alertmanager {
    scheme: String,
    /// The address as `host:port`.
    target: String,
    path_prefix: String,
}

impl Alertmanager {
    /// Reads a host name, `host:port` or a URL.
    pub fn parse(text: &str) -> Result<Self, InvalidAddress> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("", text.trim()));
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (scheme, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "" => ("http", DEFAULT_PORT),
            "http" => ("http", 80),
            "https" => ("https", 443),
            _ => return Err(InvalidAddress("must start with http:// or https://")),
        };
        let (name, port) = match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
            Some((name, port)) => (name, port.parse().ok()),
            None => (host, Some(default_port)),
        };
        let is_name = host_name(name).is_ok() && (!name.contains(':') || name.starts_with('['));
        let port = port.filter(|_| is_name && !path.contains(['?', '#', ' ']));
        let port: u16 = port
            .ok_or(InvalidAddress("must be a host name, `host:port`, or a URL without a login"))?;
        let path_prefix = path.trim_end_matches('/').trim_end_matches("/api/v2/alerts").to_owned();
        Ok(Self { scheme: scheme.to_owned(), target: format!("{name}:{port}"), path_prefix })
    }

    /// Returns the entry for `alerting.alertmanagers` in Prometheus's settings.
    pub fn config(&self) -> Value {
        json!({
            "scheme": self.scheme,
            "path_prefix": format!("{}/", self.path_prefix),
            "static_configs": [{ "targets": [self.target] }],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_users_type_them() {
        for (typed, meant) in [
            ("alerts.internal", "http alerts.internal:9093"),
            ("10.0.0.9:9094", "http 10.0.0.9:9094"),
            ("[fd00::9]", "http [fd00::9]:9093"),
            ("HTTPS://alerts.internal/am/", "https alerts.internal:443/am"),
            ("http://alerts.internal:9093/api/v2/alerts", "http alerts.internal:9093"),
        ] {
            let Alertmanager { scheme, target, path_prefix } = Alertmanager::parse(typed).unwrap();
            assert_eq!(format!("{scheme} {target}{path_prefix}"), meant);
        }
        for wrong in ["", "ftp://a", "a:port", "https://me:secret@a", "fd00::9"] {
            assert!(Alertmanager::parse(wrong).is_err(), "{wrong}");
        }
    }
}
