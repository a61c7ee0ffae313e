//! Lets a host create its own key without a connection to the CA.
//!
//! An enrollment is a small CA for exactly one identity. Its holder uses it once, to certify a key that never leaves
//! the host. It can do nothing that the CA's key cannot do, so it may be stored beside that key.
//!
//! Invariant: a host keeps its key for as long as the enrollment keeps its own.

use super::{
    Authority, IssuedCertificate, PkiError, Validity, file_error, generate_serial, leaf_params,
    read_key, replace, set_validity, subject_alt_names_for,
};
use crate::disk::private;
use crate::identity::{IdentityClass, SpiffeId};
use crate::pem::{PemBlocks, PemError};
use crate::text::{self, InvalidBytes};
use rcgen::{
    BasicConstraints, CidrSubnet, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, NameConstraints,
};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

const CERTIFICATE_BEGIN: &str = "-----BEGIN CERTIFICATE-----";

/// The two parts of an [`ENROLLMENT_FILE`](crate::tls::ENROLLMENT_FILE).
pub struct Enrollment {
    pub key_pem: String,
    pub cert_pem: String,
}

impl Authority {
    /// Issues an enrollment. It keeps the key of the `earlier` file, if one is given.
    pub fn issue_enrollment(
        &self,
        id: &SpiffeId,
        hosts: &[&str],
        earlier: Option<&Path>,
        validity: Validity,
    ) -> Result<Enrollment, PkiError> {
        let key = earlier.map_or_else(|| Ok(KeyPair::generate()?), read_key)?;
        let mut params = leaf_params(id, subject_alt_names_for(hosts)?)?;
        params.distinguished_name.push(DnType::OrganizationalUnitName, "enrollment");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        // Clients such as curl check host names instead of identities, so its holder must not certify another host.
        match id.class {
            IdentityClass::Node | IdentityClass::Worker => {
                params.name_constraints = Some(only(hosts))
            }
            _ => params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
        }
        self.finish_leaf_params(&mut params, validity)?;
        let cert_pem = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Enrollment { key_pem: key.serialize_pem(), cert_pem })
    }
}

/// Returns constraints that permit only these hosts. A kind of name without any entry would be free.
fn only(hosts: &[&str]) -> NameConstraints {
    let unused = ["invalid".to_owned(), Ipv4Addr::UNSPECIFIED.to_string()];
    let subtree = |host: &str| match host.parse::<IpAddr>() {
        Ok(ip) => GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(
            ip,
            if ip.is_ipv4() { 32 } else { 128 },
        )),
        Err(_) => GeneralSubtree::DnsName(host.to_owned()),
    };
    let names = hosts.iter().copied().chain(unused.iter().map(String::as_str));
    NameConstraints {
        permitted_subtrees: names.map(subtree).collect(),
        excluded_subtrees: Vec::new(),
    }
}

/// Writes the key and the certificate that an enrollment calls for, unless they exist.
pub fn enroll(enrollment: &Path, cert: &Path, key: &Path) -> Result<(), PkiError> {
    // Another process may use the same files.
    let lock = std::fs::File::open(enrollment).and_then(|file| file.lock().map(|()| file));
    let _lock = lock.map_err(file_error(enrollment))?;
    let unusable = || PemError::Empty { path: enrollment.to_owned(), what: "enrollment" };
    let (wanted, issuer) = (IssuedCertificate::read(enrollment)?, PemBlocks::read(enrollment)?);
    let (id, issuer) = wanted.id.as_ref().zip(issuer.certificates.first()).ok_or_else(unusable)?;
    let chain = match cert.exists() && key.exists() {
        true => PemBlocks::read(cert)?.certificates,
        false => Vec::new(),
    };
    let earlier = chain.get(1).and_then(IssuedCertificate::parse);
    if earlier.as_ref() == Some(&wanted) {
        // Kubernetes opens the files of a volume to the pod's group.
        private::restrict_to_owner(key);
        return Ok(());
    }
    let is_kept = earlier.is_some_and(|it| it.public_key == wanted.public_key);
    let own = if is_kept { read_key(key)? } else { KeyPair::generate()? };

    let hosts: Vec<&str> = wanted.hosts.iter().map(String::as_str).collect();
    let mut params = leaf_params(id, subject_alt_names_for(&hosts)?)?;
    params.use_authority_key_identifier_extension = true;
    params.serial_number = Some(generate_serial()?.into());
    set_validity(
        &mut params,
        Validity { from_unix_s: wanted.from_unix_s, to_unix_s: wanted.until_unix_s },
    );
    let leaf = params.signed_by(&own, &Issuer::from_ca_cert_der(issuer, read_key(enrollment)?)?)?;

    if !is_kept {
        let folder = key.parent().unwrap_or(key);
        private::create_folder(folder).map_err(file_error(folder))?;
        // Without its certificate, a key that a crash has left is replaced again.
        drop(std::fs::remove_file(cert));
        replace(key, &own.serialize_pem(), 0o600)?;
    }
    let held = text::read(enrollment, InvalidBytes::Replace).map_err(file_error(enrollment))?;
    let (_, issuer_pem) = held
        .split_once(CERTIFICATE_BEGIN)
        .filter(|it| !it.1.contains("PRIVATE KEY"))
        .ok_or_else(unusable)?;
    replace(cert, &[&leaf.pem(), CERTIFICATE_BEGIN, issuer_pem].concat(), 0o644)
}
