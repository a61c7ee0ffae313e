//! Revocation checks that webpki would miss. webpki consults only the first revocation list of each issuer, and never
//! checks whether a trust anchor is revoked.

use std::collections::BTreeMap;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use tracing::warn;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

type Crl = CertificateRevocationListDer<'static>;

/// Splits revocation lists into layers with at most one list per issuer, so that checking every layer checks every
/// list. Always returns at least one layer.
pub fn crl_layers(lists: &[Crl]) -> Vec<Vec<Crl>> {
    let mut layers = vec![Vec::new()];
    let mut of_issuer = BTreeMap::new();
    for list in lists {
        // Keep an unparsable list, so that webpki rejects it with a reason.
        let issuer = CertificateRevocationList::from_der(list.as_ref())
            .map(|(_, parsed)| parsed.issuer().as_raw().to_vec());
        let before = of_issuer.entry(issuer.unwrap_or_default()).or_insert(0_usize);
        match layers.get_mut(*before) {
            Some(layer) => layer.push(list.clone()),
            None => layers.push(vec![list.clone()]),
        }
        *before += 1;
    }
    layers
}

/// Removes revoked CAs from `trusted`. An intermediate CA that is itself a trust anchor is never checked for revocation
/// in a handshake.
pub fn without_revoked(
    trusted: Vec<CertificateDer<'static>>,
    lists: &[Crl],
) -> Vec<CertificateDer<'static>> {
    let lists: Vec<_> = lists
        .iter()
        .filter_map(|list| CertificateRevocationList::from_der(list.as_ref()).ok())
        .map(|(_, list)| list)
        .collect();
    let is_revoked = |cert: &X509Certificate<'_>| {
        lists.iter().filter(|list| list.issuer().as_raw() == cert.issuer().as_raw()).any(|list| {
            list.iter_revoked_certificates().any(|one| one.raw_serial() == cert.raw_serial())
        })
    };
    let is_kept = |cert: &CertificateDer<'_>| match X509Certificate::from_der(cert) {
        Ok((_, cert)) if is_revoked(&cert) => {
            warn!(authority = %cert.subject(), "ignoring a revoked CA");
            false
        }
        _ => true,
    };
    trusted.into_iter().filter(is_kept).collect()
}
