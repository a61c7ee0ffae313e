//! The certificates that this process refuses: all that a revocation list has named since the process started, and all
//! that the cluster has replicated.
//!
//! Invariant: the set only grows, so installing an older list undoes no revocation.

use std::collections::BTreeSet;
use std::sync::Arc;

use cryptorun_core::model::revocation::RevokedCertificate;
use cryptorun_core::types::position::Hash;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, RootCertStore};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::credentials::hex;

/// The number of hex digits in the id of an issuer.
const ISSUER_DIGITS: usize = 32;

/// Returns the id by which a [`RevokedCertificate`] names a CA. It is a hash of the CA's public key, because another CA
/// can have the same name and claim the same key identifier.
pub fn issuer_id(ca: &CertificateDer<'_>) -> Option<String> {
    anchor_from_trusted_cert(ca).ok().as_ref().map(key_id)
}

#[derive(Clone, Debug)]
pub(super) struct RevokedSet {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    /// The ids of the CAs whose lists count.
    issuers: BTreeSet<String>,
    /// The id of each such CA, with the entry that would revoke it.
    issuer_entries: Vec<(String, RevokedCertificate)>,
    /// The entries of the current lists.
    listed: BTreeSet<RevokedCertificate>,
    /// The entries that only earlier lists had.
    dropped: BTreeSet<RevokedCertificate>,
    pub replicated: BTreeSet<RevokedCertificate>,
}

impl RevokedSet {
    /// Reads the lists that are signed by a trusted CA, or by an intermediate CA in this process's own chain.
    pub fn new(
        trusted: &[CertificateDer<'_>],
        own_chain: &[CertificateDer<'_>],
        lists: &[CertificateRevocationListDer<'_>],
        roots: Arc<RootCertStore>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        let mut cas: Vec<Issuer<'_>> = trusted.iter().filter_map(Issuer::parse).collect();
        for ca in own_chain.iter().rev().filter_map(Issuer::parse) {
            if ca.certificate.is_ca() && cas.iter().any(|by| by.has_issued(&ca)) {
                cas.push(ca);
            }
        }
        let mut listed = BTreeSet::new();
        for (_, list) in lists.iter().filter_map(|it| CertificateRevocationList::from_der(it).ok())
        {
            let has_signed =
                |ca: &&Issuer<'_>| list.verify_signature(ca.certificate.public_key()).is_ok();
            if let Some(ca) = cas.iter().find(has_signed) {
                let serials = list.iter_revoked_certificates().map(|it| it.raw_serial());
                listed.extend(serials.map(|serial| entry(&ca.id, serial)));
            }
        }
        let mut issuer_entries = Vec::new();
        for ca in &cas {
            for by in cas.iter().filter(|by| by.has_issued(ca)) {
                issuer_entries.push((ca.id.clone(), entry(&by.id, ca.certificate.raw_serial())));
            }
        }
        Self {
            roots,
            algorithms,
            issuers: cas.into_iter().map(|ca| ca.id).collect(),
            issuer_entries,
            listed,
            dropped: BTreeSet::new(),
            replicated: BTreeSet::new(),
        }
    }

    /// Adds all entries of the set that this one replaces.
    pub fn inherit(&mut self, earlier: &Self) {
        self.dropped = &(&earlier.listed | &earlier.dropped) - &self.listed;
        self.replicated.clone_from(&earlier.replicated);
    }

    pub fn contains(&self, certificate: &RevokedCertificate) -> bool {
        [&self.listed, &self.dropped, &self.replicated].iter().any(|it| it.contains(certificate))
    }

    pub fn all(&self) -> BTreeSet<RevokedCertificate> {
        self.listed.iter().chain(&self.dropped).chain(&self.replicated).cloned().collect()
    }

    /// Returns the entries of trusted CAs that an earlier list had and the current lists lack.
    pub fn dropped(&self) -> BTreeSet<RevokedCertificate> {
        self.dropped.iter().filter(|it| self.issuers.contains(&it.issuer)).cloned().collect()
    }

    /// Counts the entries of trusted CAs that the current lists lack.
    pub fn count_unlisted(&self) -> usize {
        let known = self.dropped.union(&self.replicated);
        known.filter(|it| self.issuers.contains(&it.issuer) && !self.listed.contains(it)).count()
    }

    /// Refuses an otherwise valid chain unless it has a path to a trusted CA on which no certificate is revoked.
    pub fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), rustls::Error> {
        if self.listed.is_empty() && self.dropped.is_empty() && self.replicated.is_empty() {
            return Ok(());
        }
        let leaf = EndEntityCert::try_from(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let check_path = |path: &VerifiedPath<'_>| match self.is_path_revoked(path) {
            true => Err(webpki::Error::CertRevoked),
            false => Ok(()),
        };
        let (algorithms, roots) = (self.algorithms.all, &self.roots.roots);
        leaf.verify_for_usage(algorithms, roots, intermediates, now, usage, None, Some(&check_path))
            .map(drop)
            .map_err(|_| CertificateError::Revoked.into())
    }

    fn is_path_revoked(&self, path: &VerifiedPath<'_>) -> bool {
        let mut issuer = key_id(path.anchor());
        // An intermediate CA can itself be a trust anchor.
        if self.issuer_entries.iter().any(|(ca, entry)| *ca == issuer && self.contains(entry)) {
            return true;
        }
        for ca in path.intermediate_certificates().rev() {
            match issuer_id(&ca.der()) {
                Some(id) if !self.contains(&entry(&issuer, ca.serial())) => issuer = id,
                _ => return true,
            }
        }
        self.contains(&entry(&issuer, path.end_entity().serial()))
    }
}

struct Issuer<'a> {
    id: String,
    certificate: X509Certificate<'a>,
}

impl<'a> Issuer<'a> {
    fn parse(der: &'a CertificateDer<'_>) -> Option<Self> {
        Some(Self { id: issuer_id(der)?, certificate: X509Certificate::from_der(der).ok()?.1 })
    }

    fn has_issued(&self, other: &Issuer<'_>) -> bool {
        other.certificate.verify_signature(Some(self.certificate.public_key())).is_ok()
    }
}

fn key_id(ca: &TrustAnchor<'_>) -> String {
    Hash::of(&ca.subject_public_key_info).to_string().chars().take(ISSUER_DIGITS).collect()
}

/// Leading zero bytes are left out, because they belong to a serial number's encoding and not to its value.
fn entry(issuer: &str, mut serial: &[u8]) -> RevokedCertificate {
    while let [0, rest @ ..] = serial
        && !rest.is_empty()
    {
        serial = rest;
    }
    RevokedCertificate { issuer: issuer.to_owned(), serial: hex(serial) }
}
