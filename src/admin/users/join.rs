//! `user join`: creates a user's keys, uses an invitation and sets up the context.
//!
//! Each invitation has its own folder, and the context moves to it in the last step. So a repeated command continues
//! with the same keys, and no earlier key is ever overwritten.

use super::confirm::{read_roster, requested_tls_key};
use super::folder::{PublicFiles, write_context};
use super::token::{InvitationToken, PREFIX, TEXT_BYTES_MAX, Terms};
use super::{failed, refused, wait_for};
use crate::pki::wall_time;
use clap::Args;
use cryptorun_cli::invocation::show;
use cryptorun_cli::output::screen::Screen;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::enrollment::{Invitation, Join};
use cryptorun_core::model::roster::chain::RosterChain;
use cryptorun_core::wire::RosterStatus;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::disk::private;
use cryptorun_platform::identity::SpiffeId;
use cryptorun_platform::pki::{self, IssuedCertificate};
use cryptorun_platform::text::{self, InvalidBytes};
use cryptorun_platform::tls::{TlsFiles, TlsStore};
use cryptorun_view::args::{ClientArgs, shell_quote};
use cryptorun_view::client::{self, CliClient, HEDGE_AFTER};
use cryptorun_view::contexts::{self, cannot_write};
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use cryptorun_view::signing::{KEY_FILE, KeyFile, VerifiedRoster};
use serde_json::json;
use std::io::Read;
use std::path::{Path, PathBuf};

const CRL_BEGIN: &str = "-----BEGIN X509 CRL-----";
const REPEAT: &str = "repeat this command";

#[derive(Clone, Debug, Args)]
pub struct JoinArgs {
    /// Invitation, a file that holds it, or - for standard input
    #[arg(required = true)]
    invitation: Vec<String>,
    /// Sign with this SSH key, or with the one in ssh-agent, instead of a new key
    #[arg(long, value_name = "FILE|agent")]
    ssh_key: Option<String>,
    /// Wait for the certificate, as on a terminal
    #[arg(long)]
    wait: bool,
}

/// One user's acceptance of one invitation.
struct Joining {
    token: InvitationToken,
    user: SpiffeId,
    folder: PathBuf,
    endpoints: Vec<String>,
}

pub async fn run(args: JoinArgs, client: ClientArgs, screen: &mut Screen) -> Result<Exit, Failure> {
    let token = read_token(&args.invitation, screen)?;
    let user: SpiffeId = token.terms.identity.parse().map_err(Failure::usage)?;
    let name = format!("{}@{}", user.id, user.cluster);
    let folder =
        contexts::user_config_folder()?.join("users").join(format!("{name}-{}", token.tag()));
    let endpoints = client::endpoints(&token.terms.endpoints)?;
    private::create_folder(&folder).map_err(cannot_write(&folder))?;
    let joining = Joining { token, user, folder, endpoints };
    let join = joining.create_keys(args.ssh_key.as_deref()).await?;
    let (fingerprint, folder) = (join.key.fingerprint(), &joining.folder);
    screen.print_stderr(format_args!("you are {name}, and your keys are in {}", folder.display()));
    screen.print_stderr(format_args!(
        "tell the admin this fingerprint, by phone or in person: {fingerprint}"
    ));
    let report = |screen: &mut Screen, context: Option<&str>, text: String| {
        let value = json!({ "fingerprint": fingerprint, "folder": folder.to_string_lossy(), "context": context });
        show(client.output, screen, &value, |_, _| text + "\n")
    };

    // Using the invitation again renews a rule change that has expired. A recovery outlasts the invitation.
    let wait = args.wait || screen.terminal.interactive;
    let invitation = match joining.use_invitation(&join, wait, screen).await {
        Err(Failure::Refused(_)) if folder.join("cert.pem").exists() => None,
        result => Some(result?),
    };
    if !folder.join("cert.pem").exists() {
        let text = format!(
            "the certificate is not issued yet; when the admin has confirmed your key, {REPEAT}"
        );
        return report(screen, None, text).map(|()| Exit::Pending);
    }
    let roster = match read_roster(&joining.connect(folder)?, None).await {
        // A successor has no role, and a suspended user no access, until the recovery takes effect.
        Err(Failure::Refused(problem)) if problem.status == 403 => {
            let text = format!(
                "you have the certificate, but no access: {}\nwhen the recovery has taken effect, {REPEAT}",
                problem.detail
            );
            return report(screen, None, text).map(|()| Exit::Pending);
        }
        result => result?,
    };
    let chain = verify_roster(&joining.token.terms, &roster)?;
    if let Some(owner) =
        chain.current().and_then(|it| it.owner(&join.key)).filter(|it| it.0 != joining.user.id)
    {
        return Err(refused(
            format!("the roster lists your key as {owner}'s"),
            "tell all approvers",
        ));
    }
    write_context(folder, name.clone(), joining.endpoints.clone(), None)?;
    let mut text = contexts::make_current(&contexts::add_from_bundle(folder, None)?)?;
    let has_expired = invitation.is_none();
    let is_enrolled = chain.current().is_some_and(|it| it.owner(&join.key).is_some());
    if is_enrolled {
        text.insert_str(0, "your key is in the roster\n");
    } else if let Some(id) = invitation.and_then(|it| it.rule) {
        text += &format!("\nyour key counts once {id} is applied; check with: cryptorun user list");
    } else if has_expired && chain.current().is_some() {
        text +=
            "\nyour key is not in the roster; if you are an approver, run: cryptorun user add-key";
    }
    if client.cert.is_some() || client.context.as_ref().is_some_and(|it| *it != name) {
        screen.print_stderr(
            "warning: CRYPTORUN_CERT or CRYPTORUN_CONTEXT overrides the current context; unset it",
        );
    }
    report(screen, Some(&name), text).map(|()| Exit::Done)
}

impl Joining {
    /// Creates the keys that are missing, and returns the request with their public halves.
    async fn create_keys(&self, ssh_key: Option<&str>) -> Result<Join, Failure> {
        let key = KeyFile::at(self.folder.join(KEY_FILE)).set_up(ssh_key).await?;
        let (tls_key, request) = (self.folder.join("key.pem"), self.folder.join("request.pem"));
        if !tls_key.exists() {
            let pem = pki::request(&self.user, &[]).map_err(failed)?.key_pem;
            pki::replace(&tls_key, &pem, 0o600).map_err(failed)?;
        }
        // The cluster accepts a repetition only with the same request, and no two signatures are equal.
        if !request.exists() {
            let pem = pki::request_with_key(&tls_key, &self.user, &[]).map_err(failed)?;
            pki::replace(&request, &pem, 0o644).map_err(failed)?;
        }
        let certificate_request =
            std::fs::read_to_string(&request).map_err(cannot_write(&request))?;
        let tls = Some(requested_tls_key(&certificate_request, &self.user)?);
        Ok(Join { key, certificate_request, tls })
    }

    /// Sends the request as the invitation's guest, and installs the certificate if it has been issued.
    async fn use_invitation(
        &self,
        join: &Join,
        wait: bool,
        screen: &mut Screen,
    ) -> Result<Invitation, Failure> {
        let (client, guest) = self.connect_as_guest()?;
        let path = format!("/v1/invitations/{guest}");
        let index = client.change(Method::Post, &format!("{path}/join"), join).await?.index;
        let path = format!("{path}?wait_index={index}");
        let mut invitation: Invitation = client.get(&path).await?;
        if invitation.certificate.is_none() && wait {
            screen.print_stderr(format_args!(
                "waiting for {} to confirm; you can stop, and {REPEAT}",
                invitation.by
            ));
            let read = async || {
                let invitation: Invitation = client.get(&path).await?;
                Ok(invitation.certificate.is_some().then_some(invitation))
            };
            invitation = wait_for(read).await?.unwrap_or(invitation);
        }
        if let Some(pem) =
            invitation.certificate.as_ref().filter(|_| !self.folder.join("cert.pem").exists())
        {
            let (cert, crl) = pem.split_at(pem.find(CRL_BEGIN).unwrap_or(pem.len()));
            let crl = (!crl.is_empty()).then(|| crl.to_owned());
            PublicFiles { cert: cert.to_owned(), ca: self.token.ca_pem(), crl }
                .install(&self.folder, &self.user)?;
        }
        Ok(invitation)
    }

    /// Returns a client with the invitation's certificate, and the guest's name.
    fn connect_as_guest(&self) -> Result<(CliClient, String), Failure> {
        let (folder, token) = (self.folder.join("invitation"), &self.token);
        private::create_folder(&folder).map_err(cannot_write(&folder))?;
        for (name, pem) in [
            ("key.pem", token.key_pem()),
            ("cert.pem", token.cert_pem()),
            ("ca.pem", token.ca_pem()),
        ] {
            pki::replace(&folder.join(name), &pem, 0o600).map_err(failed)?;
        }
        let guest = IssuedCertificate::read(&folder.join("cert.pem")).map_err(failed)?;
        let until = wall_time(guest.until_unix_s);
        let name = guest.id.filter(|_| SystemClock.wall() < until).map(|id| id.id);
        let name = name.ok_or_else(|| {
            // The roster may already have this key, and a new invitation would otherwise get another.
            let key = shell_quote(self.folder.join(KEY_FILE).display());
            let hint =
                format!("ask for a new one, and keep your key by joining with: --ssh-key {key}");
            refused(format!("the invitation expired at {until}"), hint)
        })?;
        Ok((self.connect(&folder)?, name))
    }

    fn connect(&self, folder: &Path) -> Result<CliClient, Failure> {
        let tls = TlsStore::load(TlsFiles::in_folder(folder)).map_err(failed)?;
        Ok(CliClient::over_tls(self.endpoints.clone(), &tls)
            .with_hedged_reads(HEDGE_AFTER)
            .waiting_for_elections())
    }
}

fn read_token(words: &[String], screen: &mut Screen) -> Result<InvitationToken, Failure> {
    let hint =
        "copy the whole output of `cryptorun user invite`, or save it in a file and name that file";
    let read = |source: &mut dyn Read| {
        let mut bytes = Vec::new();
        source.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
        std::io::Result::Ok(text::decode(&bytes, InvalidBytes::Replace)?)
    };
    let text = match words {
        [word] if word == "-" => {
            if screen.terminal.interactive {
                screen.print_stderr("paste the invitation, then press Enter and Ctrl-D");
            }
            read(&mut std::io::stdin())
        }
        [word] if !word.contains(PREFIX) && Path::new(word).exists() => {
            std::fs::File::open(word).and_then(|mut file| read(&mut file))
        }
        _ => Ok(words.concat()),
    };
    let text =
        text.map_err(|error| Failure::usage(format!("cannot read the invitation: {error}")))?;
    InvitationToken::decode(&text).map_err(|error| Failure::usage_hint(error, hint))
}

/// Checks that the cluster's roster is the invitation's, and that its entries have their signatures.
fn verify_roster(terms: &Terms, roster: &RosterStatus) -> Result<RosterChain, Failure> {
    let chain = VerifiedRoster::new(roster)?.chain;
    // An invitation names no roster if signed approvals were off.
    match terms.roster.filter(|first| chain.first_hash() != Some(*first)) {
        None => Ok(chain),
        Some(first) => Err(refused(
            format!("the cluster's roster does not begin with the invitation's entry {first}"),
            "your context is unchanged; tell all approvers, and have them run: cryptorun audit verify",
        )),
    }
}
