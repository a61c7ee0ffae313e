//! Reports the certificates that this process presents and trusts, and those that its peers presented. Operators use
//! this during rotation to confirm that every process has the new certificate or CA before removing the old one.
//!
//! CAs are distinguished by key identifier, because a new CA often has the same name as the old one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;

use cryptorun_core::model::revocation::REVOCATIONS_MAX;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{
    CertificateSeen, Credentials, Expiry, Presented, RevocationList, TrustedAuthority,
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{
    ASN1Time, CertificateRevocationList, FromDer, X509Certificate, X509Extension,
};

use super::{TlsStore, spiffe_of};
use crate::clock::{Clock as _, SystemClock};
use crate::lock;
use cryptorun_core::types::position::Hash;

/// Maximum peers remembered. The least recently seen peer is evicted first.
const PEERS_MAX: usize = 1024;
/// Number of hex digits shown of a key identifier, which is enough to distinguish CAs.
const KEY_DIGITS: usize = 8;
/// Placeholder for a missing key identifier.
const UNKNOWN_ID: &str = "-";

/// The latest certificate that was presented for each identity and key.
#[derive(Default)]
pub(super) struct PeerCertificates(Mutex<BTreeMap<(String, Hash), Presented>>);

impl TlsStore {
    /// Records a peer's certificate after a successful handshake, as client or server.
    pub(super) fn record_peer(&self, chain: &[CertificateDer<'_>]) {
        let id = chain.first().and_then(|leaf| spiffe_of(leaf).ok());
        let described = describe_chain(chain, &self.current.load().trusted_cas);
        let Some((id, certificate)) = id.map(|it| it.to_string()).zip(described) else { return };
        let mut known = lock(&self.peer_certificates.0);
        known.insert(
            (id.clone(), certificate.key),
            Presented { id, certificate, at: SystemClock.wall() },
        );
        if known.len() > PEERS_MAX
            && let Some(oldest) = known.iter().min_by_key(|it| it.1.at).map(|it| it.0.clone())
        {
            known.remove(&oldest);
        }
    }

    /// Returns the latest certificate of each identity and key that has connected, oldest first.
    pub fn presented(&self) -> Vec<Presented> {
        let mut all: Vec<_> = lock(&self.peer_certificates.0).values().cloned().collect();
        all.sort_by_key(|it| it.at);
        all
    }

    /// Returns this process's own certificate.
    pub fn presents(&self) -> Option<Presented> {
        let material = self.current.load();
        let certificate = describe_chain(&material.certified_key.cert, &material.trusted_cas)?;
        Some(Presented { id: material.id.to_string(), certificate, at: SystemClock.wall() })
    }

    /// Returns a report of this process's certificate, its trusted CAs and its peers' certificates.
    pub fn credentials(&self) -> Credentials {
        let material = self.current.load();
        let latest: BTreeMap<_, _> =
            self.presented().into_iter().map(|it| (it.id.clone(), it)).collect();
        Credentials {
            process: material.id.to_string(),
            wall: SystemClock.wall(),
            presents: self.presents().map(|it| it.certificate).unwrap_or_default(),
            trusts: material.trusted_cas.iter().filter_map(describe_authority).collect(),
            revocations: material.crls.iter().filter_map(describe_revocations).collect(),
            not_taken: lock(&self.last_load_attempt).error.clone(),
            peers: latest.into_values().collect(),
            expiries: self.expiries(),
            revoked: material.revoked.all().into_iter().take(REVOCATIONS_MAX).collect(),
            replicated_revocations: material.revoked.replicated.len() as u64,
            unlisted: material.revoked.count_unlisted() as u64,
        }
    }

    /// Returns the earliest expiry of each kind: this process's certificate, the CAs, the revocation lists.
    pub fn expiries(&self) -> Vec<Expiry> {
        let material = self.current.load();
        let of = |kind: &str, der: &CertificateDer<'_>| {
            Some(expiry_of(kind, &X509Certificate::from_der(der).ok()?.1))
        };
        let intermediates = material.certified_key.cert.iter().skip(1);
        // An enrollment expires with the certificate.
        let intermediates = intermediates.filter(|der| is_ca(der) && spiffe_of(der).is_err());
        let authorities =
            material.trusted_cas.iter().chain(intermediates).filter_map(|der| of("ca", der));
        // For each CA, only the revocation list that expires last counts.
        let mut lists: BTreeMap<String, Expiry> = BTreeMap::new();
        for list in material.crls.iter().filter_map(describe_revocations) {
            let Some(until) = list.next else { continue };
            if lists.get(&list.authority).is_none_or(|known| known.until < until) {
                lists.insert(list.authority, Expiry::new("crl", list.issued, until));
            }
        }
        let own = material.leaf().and_then(|leaf| of("certificate", leaf));
        let earliest = |it: &Expiry| it.renew_from;
        [own, authorities.min_by_key(earliest), lists.into_values().min_by_key(earliest)]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns a warning for each credential that is due for renewal.
    pub fn expiry_warnings(&self) -> Vec<String> {
        self.expiries().iter().filter_map(|expiry| expiry.warning(SystemClock.wall())).collect()
    }

    /// Returns the DNS names and IP addresses in this process's certificate.
    pub fn host_names(&self) -> Vec<String> {
        self.current.load().leaf().map(|leaf| host_names(leaf)).unwrap_or_default()
    }
}

fn is_ca(der: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, parsed)| parsed.is_ca())
}

/// Describes a chain's first certificate, following its issuers up to a trusted CA.
fn describe_chain(
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Option<CertificateSeen> {
    let (_, leaf) = X509Certificate::from_der(chain.first()?).ok()?;
    let (mut unused, trusted) = (parse_all(chain.get(1..)?), parse_all(trusted));
    let (serial, key) = (hex(leaf.raw_serial()), Hash::of(leaf.public_key().raw));
    let mut issuer = issuer_key_id(leaf.extensions());
    let (mut expiries, mut last) = (vec![expiry_of("certificate", &leaf)], leaf);
    let authority = loop {
        let has_issued = |by: &X509Certificate<'_>| by.subject().as_raw() == last.issuer().as_raw();
        let named = issuer_key_id(last.extensions());
        if let Some(root) = trusted
            .iter()
            .filter(|it| has_issued(it))
            .max_by_key(|it| (own_key_id(it) == named, it.validity().not_after))
        {
            expiries.push(expiry_of("ca", root));
            break own_key_id(root);
        }
        let Some(at) = unused.iter().position(has_issued) else { break named };
        last = unused.swap_remove(at);
        expiries.push(expiry_of("ca", &last));
    };
    if issuer == UNKNOWN_ID {
        issuer.clone_from(&authority);
    }
    let Expiry { until, renew_from, .. } = expiries.into_iter().min_by_key(|it| it.until)?;
    Some(CertificateSeen { serial, key, authority, issuer, until, renew_from })
}

fn parse_all<'a>(all: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    all.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect()
}

fn expiry_of(kind: &str, certificate: &X509Certificate<'_>) -> Expiry {
    let validity = certificate.validity();
    Expiry::new(kind, wall_time(validity.not_before), wall_time(validity.not_after))
}

fn own_key_id(ca: &X509Certificate<'_>) -> String {
    let key = ca.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(short_key_id(id.0)),
        _ => None,
    });
    key.unwrap_or_else(|| UNKNOWN_ID.to_owned())
}

fn describe_authority(root: &CertificateDer<'static>) -> Option<TrustedAuthority> {
    let (_, parsed) = X509Certificate::from_der(root).ok()?;
    let name = parsed.subject().iter_common_name().find_map(|name| name.as_str().ok());
    Some(TrustedAuthority {
        authority: own_key_id(&parsed),
        name: name.unwrap_or_default().to_owned(),
        until: wall_time(parsed.validity().not_after),
    })
}

fn describe_revocations(list: &CertificateRevocationListDer<'static>) -> Option<RevocationList> {
    let (_, parsed) = CertificateRevocationList::from_der(list.as_ref()).ok()?;
    Some(RevocationList {
        authority: issuer_key_id(parsed.extensions()),
        issued: wall_time(parsed.last_update()),
        next: parsed.next_update().map(wall_time),
        revoked: parsed.iter_revoked_certificates().count() as u64,
    })
}

/// Returns the abbreviated key identifier of the issuing CA.
fn issuer_key_id(extensions: &[X509Extension<'_>]) -> String {
    let key = extensions.iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => {
            Some(short_key_id(id.key_identifier.as_ref()?.0))
        }
        _ => None,
    });
    key.unwrap_or_else(|| UNKNOWN_ID.to_owned())
}

fn short_key_id(key: &[u8]) -> String {
    hex(key).chars().take(KEY_DIGITS).collect()
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn wall_time(at: ASN1Time) -> WallTime {
    WallTime(u64::try_from(at.timestamp()).unwrap_or(0).saturating_mul(1000))
}

/// Returns the DNS names and IP addresses in a certificate.
pub(crate) fn host_names(der: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(der) else { return Vec::new() };
    let names = parsed.subject_alternative_name().ok().flatten();
    let text = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
                .ok()
                .map(|ip| ip.to_string())
        }
        _ => None,
    };
    names.iter().flat_map(|names| &names.value.general_names).filter_map(text).collect()
}
