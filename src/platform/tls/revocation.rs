//! Revocation lists where webpki alone would overlook one: it asks the first list of an issuer and no
//! other, and never about an authority that is trusted by itself.

use std::collections::BTreeMap;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use tracing::warn;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

type List = CertificateRevocationListDer<'static>;

/// The lists, so that no two of one issuer are together: whoever asks each layer has asked each list.
/// There is always one layer.
pub fn layers(lists: &[List]) -> Vec<Vec<List>> {
    let mut layers = vec![Vec::new()];
    let mut of_issuer = BTreeMap::new();
    for list in lists {
        // One that cannot be read is refused by webpki, with the reason.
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

/// The authorities that no list names. An intermediate that is trusted by itself has nobody above it
/// whom a handshake would ask.
pub fn without_revoked(
    trusted: Vec<CertificateDer<'static>>,
    lists: &[List],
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
    let stays = |cert: &CertificateDer<'_>| match X509Certificate::from_der(cert) {
        Ok((_, cert)) if is_revoked(&cert) => {
            warn!(authority = %cert.subject(), "ignoring a revoked CA");
            false
        }
        _ => true,
    };
    trusted.into_iter().filter(stays).collect()
}
