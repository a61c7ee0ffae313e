//! Gives each identity of a deployment a certificate, an enrollment, or a signing request for the user's own CA.
//!
//! Invariants: an existing CA key is never replaced, and nothing is revoked or deleted without `--prune`. The one
//! exception is that revoking a certificate also revokes the other certificates for its key. With signed
//! approvals, no key is created for another user. No key is created for a host, unless it is this machine.

use super::bundles::{Bundles, Identity};
use super::departure::EarlierUsers;
use super::file::CertificateSettings;
use super::{DeployError, file_error};
use crate::issued::{self, Origin};
use crate::pki::{load_on_trial, wall_time};
use cryptorun_platform::disk::private;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::pki::{self, Authority, Enrollment, IssuedCertificate, PkiError, Validity};
use cryptorun_platform::text::{self, InvalidBytes};
use cryptorun_platform::tls::{ENROLLMENT_FILE, TlsFiles, error_chain};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// `pki renew` also extends the CA, unless the CA outlives the renewed certificates by at least this long.
const CA_EXPIRY_MARGIN: Duration = Duration::from_secs(30 * 86_400);

#[derive(Clone, Copy)]
pub struct IssueOptions<'a> {
    /// Whether to replace certificates that are still valid.
    pub renew: bool,
    pub prune: bool,
    /// Whether to prune even if too few approvers remain.
    pub force: bool,
    /// The user who runs the command.
    pub own_user: Option<&'a str>,
}

pub struct Signer<'a> {
    /// The deployment's managed CA, or `None` if the user supplies their own CA.
    authority: Option<Authority>,
    folder: PathBuf,
    /// Every certificate that this deployment's CA has issued.
    issued: Vec<IssuedCertificate>,
    /// Those of them whose owners have left the deployment file.
    obsolete: Vec<IssuedCertificate>,
    issue_options: IssueOptions<'a>,
}

impl<'a> Signer<'a> {
    /// Loads or creates the CA. Fails if a host or user was removed from the deployment file and `--prune` was not
    /// given.
    pub fn open(
        bundles: &Bundles<'_>,
        was_rendered: bool,
        issue_options: IssueOptions<'a>,
    ) -> Result<Self, DeployError> {
        let folder = bundles.out.join("ca");
        let is_managed = bundles.deployment.certificates.own_ca.is_none();
        let authority = is_managed.then(|| open_ca(bundles, &folder, was_rendered)).transpose()?;
        let list = |origin| if is_managed { issued::list(&folder, origin) } else { Ok(Vec::new()) };
        let (rendered, by_hand) = (list(Origin::Deployment)?, list(Origin::ByHand)?);
        let earlier = EarlierUsers::read(bundles);
        let is_unwanted = |it: &&IssuedCertificate| {
            bundles.identities.iter().all(|wanted| it.id.as_ref() != Some(&wanted.id))
        };
        // Certificates from `pki issue`, such as a second worker's, are unknown to the deployment file. They are
        // revoked only together with their user.
        let has_left =
            |it: &&IssuedCertificate| it.id.as_ref().is_some_and(|id| earlier.has_left(id));
        let obsolete = rendered.iter().filter(is_unwanted).chain(by_hand.iter().filter(has_left));
        let obsolete = obsolete.cloned().collect();
        let issued = [rendered, by_hand].concat();
        let signer = Self { authority, folder, issued, obsolete, issue_options };

        let revoked = signer.revoked_serials()?;
        let ids = signer
            .obsolete
            .iter()
            .filter(|it| !revoked.contains(&it.serial))
            .filter_map(|it| it.id.as_ref());
        let mut names: Vec<String> =
            ids.map(|id| format!("{}/{}/{}", id.class, id.region, id.id)).collect();
        names.extend(bundles.obsolete_folders().iter().map(|path| path.display().to_string()));
        names.sort();
        names.dedup();
        if !names.is_empty() && !issue_options.prune {
            return Err(DeployError::Refused(format!(
                "no longer in the deployment file: {}; to revoke and delete them, run: cryptorun deploy render --prune",
                names.join(", ")
            )));
        }
        earlier.check_departures(issue_options.force)?;
        Ok(signer)
    }

    /// Writes the keys, certificates, CA files and revocation lists. Returns the paths of the signing requests that the
    /// user's own CA has yet to sign.
    pub fn issue(mut self, bundles: &mut Bundles<'_>) -> Result<Vec<PathBuf>, DeployError> {
        let settings = &bundles.deployment.certificates;
        // The CA of an earlier release has no level for enrollments, and its certificates last only a year.
        self.issue_options.renew |=
            self.authority.is_some() && !self.own_certificate()?.may_delegate;
        self.update_ca(bundles)?;
        for path in bundles.obsolete_folders() {
            std::fs::remove_dir_all(&path).map_err(file_error(&path))?;
            let revocation = if self.authority.is_some() {
                ""
            } else {
                "; have your CA revoke its certificates"
            };
            say!("deleted {}{revocation}", path.display());
        }
        let (ca, crl) = match &settings.own_ca {
            Some(ca) => (ca.clone(), settings.own_crl.clone()),
            None => (self.folder.join("ca.pem"), Some(self.folder.join("crl.pem"))),
        };
        let read = |path: &Path| text::read(path, InvalidBytes::Replace).map_err(file_error(path));
        let (ca, crl) = (read(&ca)?, crl.as_deref().map(read).transpose()?);
        let (revoked, validity, mut unsigned) =
            (self.revoked_serials()?, Validity::from_now(settings.lifetime), Vec::new());
        let mut renewed = 0;
        for identity in bundles.identities.clone() {
            bundles.write_public(identity.bundle.join("ca.pem"), &ca)?;
            if let Some(crl) = &crl {
                bundles.write_public(identity.bundle.join("crl.pem"), crl)?;
            }
            let creates_own_key = identity.creates_own_key(bundles.deployment);
            if creates_own_key && self.authority.is_none() {
                leave_to_own_host(&identity, bundles)?;
                continue;
            }
            let path =
                identity.folder.join(if creates_own_key { ENROLLMENT_FILE } else { "cert.pem" });
            let current = path.exists().then(|| IssuedCertificate::read(&path)).transpose()?;
            let current = current
                .filter(|it| it.id.as_ref() == Some(&identity.id) && !revoked.contains(&it.serial));
            let fits =
                |it: &IssuedCertificate| identity.hosts.iter().all(|host| it.hosts.contains(host));
            match (&self.authority, current) {
                (_, Some(current)) if fits(&current) && !self.issue_options.renew => {
                    check_existing_certificate(&identity, crl.is_some())?
                }
                (Some(authority), current) if creates_own_key => {
                    self.write_enrollment(
                        authority,
                        &identity,
                        current.is_some(),
                        validity,
                        bundles,
                    )?;
                    renewed += 1;
                }
                (Some(_), None) if !self.may_create_key(&identity, bundles) => {
                    bundles.keyless.insert(identity.folder);
                }
                (None, _)
                    if !self.may_create_key(&identity, bundles)
                        && !identity.folder.join("key.pem").exists() =>
                {
                    bundles.keyless.insert(identity.folder);
                }
                (Some(authority), current) => {
                    self.sign(authority, &identity, current, validity, bundles)?;
                    renewed += 1;
                }
                (None, _) => unsigned.push(write_signing_request(&identity, bundles)?),
            }
        }
        if self.issue_options.renew && self.authority.is_some() {
            say!("renewed {renewed} certificates until {}", wall_time(validity.to_unix_s));
        }
        Ok(unsigned)
    }

    /// Returns whether this run may hold an identity's private key. A deployment's only user is the one who renders it.
    fn may_create_key(&self, identity: &Identity, bundles: &Bundles<'_>) -> bool {
        let is_user = |it: &Identity| it.id.class == IdentityClass::Person;
        !bundles.deployment.signed_approvals
            || !is_user(identity)
            || self.issue_options.own_user == Some(&identity.id.id)
            || bundles.identities.iter().filter(|it| is_user(it)).count() == 1
    }

    /// Updates the revocation list, and extends the CA during a renewal.
    fn update_ca(&mut self, bundles: &Bundles<'_>) -> Result<(), DeployError> {
        let CertificateSettings { lifetime, ca_lifetime, .. } = bundles.deployment.certificates;
        let revoked = self.revoked_serials()?;
        let is_revoked = |key: &[u8]| {
            self.issued.iter().any(|it| it.public_key == key && revoked.contains(&it.serial))
        };
        // A renewal reuses the key, so revoking one certificate must revoke every certificate for that key.
        let due = self.issued.iter().filter(|it| is_revoked(&it.public_key));
        let due = due.chain(&self.obsolete);
        let due: Vec<Vec<u8>> =
            due.map(|it| it.serial.clone()).filter(|it| !revoked.contains(it)).collect();
        let own = self.authority.is_some().then(|| self.own_certificate()).transpose()?;
        let Some((authority, own)) = self.authority.as_mut().zip(own) else { return Ok(()) };
        let extended = Validity::from_now(ca_lifetime);
        let needed =
            Validity::from_now(lifetime + CA_EXPIRY_MARGIN).to_unix_s.min(extended.to_unix_s);
        if !own.may_delegate || self.issue_options.renew && own.until_unix_s < needed {
            authority.extend(&self.folder, extended)?;
            say!("extended the CA until {}; its key is unchanged", wall_time(extended.to_unix_s));
        }
        if self.issue_options.renew || !due.is_empty() {
            authority.update_crl(&self.folder, &due, lifetime)?;
        }
        Ok(())
    }

    fn own_certificate(&self) -> Result<IssuedCertificate, PkiError> {
        IssuedCertificate::read(&self.folder.join("ca.pem"))
    }

    /// Writes an enrollment in place of any key that an earlier run has created. With a new enrollment key, the host
    /// replaces its own key too.
    fn write_enrollment(
        &self,
        authority: &Authority,
        identity: &Identity,
        keeps_key: bool,
        validity: Validity,
        bundles: &mut Bundles<'_>,
    ) -> Result<(), DeployError> {
        let path = identity.folder.join(ENROLLMENT_FILE);
        let Enrollment { key_pem, cert_pem } = authority.issue_enrollment(
            &identity.id,
            &identity.host_names(),
            keeps_key.then_some(&path),
            validity,
        )?;
        issued::record(&self.folder, Origin::Deployment, &identity.id, &cert_pem)?;
        if !path.exists() {
            ["key.pem", "cert.pem"]
                .iter()
                .try_for_each(|it| bundles.remove(identity.folder.join(it)))?;
        }
        bundles.write_if_changed(path, &(key_pem + &cert_pem), 0o600)
    }

    fn sign(
        &self,
        authority: &Authority,
        identity: &Identity,
        current: Option<IssuedCertificate>,
        validity: Validity,
        bundles: &mut Bundles<'_>,
    ) -> Result<(), DeployError> {
        let hosts = identity.host_names();
        // A user may have moved their private key out of the bundle, but a host's bundle needs its key.
        let has_key = identity.hosts.is_empty() || identity.folder.join("key.pem").exists();
        let (cert, key) = match current.filter(|_| has_key) {
            Some(current) => (authority.renew(&current, &identity.id, &hosts, validity)?, None),
            None => authority
                .issue_with_hosts(&identity.id, &hosts, validity)
                .map(|it| (it.cert_pem, Some(it.key_pem)))?,
        };
        // Record the certificate before handing it out, so that a later run can always revoke it.
        issued::record(&self.folder, Origin::Deployment, &identity.id, &cert)?;
        bundles.remove(identity.folder.join(ENROLLMENT_FILE))?;
        if let Some(key) = key {
            bundles.write_if_changed(identity.folder.join("key.pem"), &key, 0o600)?;
        }
        bundles.write_public(identity.folder.join("cert.pem"), &cert)
    }

    fn revoked_serials(&self) -> Result<Vec<Vec<u8>>, PkiError> {
        self.authority.as_ref().map_or(Ok(Vec::new()), |authority| authority.revoked(&self.folder))
    }
}

fn open_ca(
    bundles: &Bundles<'_>,
    folder: &Path,
    was_rendered: bool,
) -> Result<Authority, DeployError> {
    let (cluster, settings) = (&bundles.deployment.cluster, &bundles.deployment.certificates);
    if !was_rendered && !folder.exists() {
        let authority =
            Authority::with_lifetime(&settings.trust_domain, cluster, settings.ca_lifetime)?;
        private::create_folder(folder).map_err(file_error(folder))?;
        authority.write(folder)?;
        authority.update_crl(folder, &[], settings.lifetime)?;
        return Ok(authority);
    }
    if let Some(missing) =
        ["ca.key", "ca.pem", "crl.pem"].map(|it| folder.join(it)).iter().find(|it| !it.exists())
    {
        let reason = format!(
            "{} is missing, and the CA is never replaced; restore it from your backup",
            missing.display()
        );
        return Err(DeployError::Refused(reason));
    }
    let authority = Authority::load(folder)?;
    let (known, domain) = (authority.cluster(), authority.trust_domain());
    if (known, domain) != (cluster, &settings.trust_domain) {
        return Err(DeployError::Refused(format!(
            "the CA in {} is for cluster {known} in trust domain {domain}; use these names, or another --out folder",
            folder.display()
        )));
    }
    Ok(authority)
}

/// With the user's own CA, tells a host which certificate to request. A key in the bundle may be in use, so it stays.
fn leave_to_own_host(identity: &Identity, bundles: &mut Bundles<'_>) -> Result<(), DeployError> {
    let key = identity.folder.join("key.pem");
    if key.exists() {
        eprintln!(
            "warning: {} is a copy of a host's key; to replace it, delete it and cert.pem, and install the bundle again",
            key.display()
        );
    } else if identity.hosts.is_empty() {
        bundles.keyless.insert(identity.folder.clone());
    }
    let hosts: String = identity.hosts.iter().map(|it| format!(" --host {it}")).collect();
    bundles.write_public(identity.folder.join("identity"), &format!("{}{hosts}\n", identity.id))
}

/// Writes a certificate signing request, and a private key if there is none.
fn write_signing_request(
    identity: &Identity,
    bundles: &mut Bundles<'_>,
) -> Result<PathBuf, DeployError> {
    let hosts = identity.host_names();
    let (key, request) = (identity.folder.join("key.pem"), identity.folder.join("request.pem"));
    if !key.exists() {
        let pem = pki::request(&identity.id, &hosts)?.key_pem;
        bundles.write_if_changed(key.clone(), &pem, 0o600)?;
    }
    bundles.write_public(request.clone(), &pki::request_with_key(&key, &identity.id, &hosts)?)?;
    Ok(request)
}

/// Checks that a process could start with the identity's existing certificate, which this run does not replace.
fn check_existing_certificate(identity: &Identity, has_crl: bool) -> Result<(), DeployError> {
    let (ca, crl) =
        (identity.bundle.join("ca.pem"), has_crl.then(|| identity.bundle.join("crl.pem")));
    let files = TlsFiles { ca, crl, ..TlsFiles::in_folder(&identity.folder) };
    if identity.hosts.is_empty() && !files.key.exists() && files.enrollment().is_none() {
        return Ok(());
    }
    let refused = |error| {
        let cause = error_chain(&error);
        DeployError::Refused(format!("{cause}; replace it, or run: cryptorun pki renew"))
    };
    for warning in load_on_trial(files).map_err(refused)?.expiry_warnings() {
        let folder = identity.folder.display();
        eprintln!("warning: {folder}: the {warning}; run: cryptorun pki renew");
    }
    Ok(())
}
