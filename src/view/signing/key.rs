//! The user's signing key: its file, and signing in this process or through `ssh-keygen`.

use crate::args::{ClientArgs, shell_quote};
use crate::contexts::{self, BUNDLE_FILE};
use crate::failure::Failure;
use crate::render::text::{list, one_line};
use crate::terminal::TerminalInfo;
use cryptorun_core::model::statement::{Statement, action};
use cryptorun_core::types::ssh::{NAMESPACE, PrivateKey, PublicKey, Signature, SshError};
use cryptorun_platform::text::{self, InvalidBytes};
use std::fmt::Display;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The name of the signing key's file in the folder of the TLS key.
pub const KEY_FILE: &str = "signing_key";
const KEY_BYTES_MAX: u64 = 64 << 10;
/// The time for typing a passphrase or touching a security key.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(120);
const INSTALL_HINT: &str = "install OpenSSH's client, such as the package openssh-client";

/// The place of a user's signing key. The file is an OpenSSH private key, a symlink to one, or a public key whose
/// private half is in ssh-agent.
#[derive(Clone, Debug, Default)]
pub struct KeyFile {
    pub path: PathBuf,
    /// Whether `ssh-keygen` may ask for a passphrase on the terminal.
    pub may_prompt: bool,
}

/// A key that is ready to sign.
pub struct SigningKey {
    pub public: PublicKey,
    signer: Signer,
}

enum Signer {
    InProcess(Box<PrivateKey>),
    Agent,
    /// `ssh-keygen` reads the file.
    File {
        path: PathBuf,
        may_prompt: bool,
    },
}

/// A key that the user already has.
#[derive(Clone, Debug)]
pub struct ExistingKey {
    pub public: PublicKey,
    /// The private key's file; absent if only ssh-agent or another device has it.
    private: Option<PathBuf>,
}

impl KeyFile {
    /// Returns the file that `--signing-key` names, or else [`KEY_FILE`] beside the TLS key. For a bundle inside a
    /// deployment's folder, which admins share and back up, that file is in the user's configuration folder instead.
    ///
    /// # Errors
    /// The context is unreadable, or neither key is given.
    pub fn locate(args: &ClientArgs) -> Result<Self, Failure> {
        let args = contexts::resolve(args)?;
        let given = |path: Option<PathBuf>| path.filter(|path| !path.as_os_str().is_empty());
        match (given(args.signing_key), given(args.key)) {
            (Some(path), _) => Ok(Self::at(expand_home(&path))),
            (None, Some(key)) => {
                Ok(Self::at(default_path(&key, contexts::user_config_folder().ok())))
            }
            (None, None) => Err(Failure::usage("neither --signing-key nor --key is given")),
        }
    }

    /// Returns a key file that may ask for its passphrase if the process has a terminal.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), may_prompt: TerminalInfo::of_process().interactive }
    }

    /// Returns whether the file exists, even as a broken symlink.
    pub fn exists(&self) -> bool {
        self.path.symlink_metadata().is_ok()
    }

    /// Reads the public key. This needs neither a passphrase nor an agent.
    pub fn public_key(&self) -> Result<PublicKey, Failure> {
        Ok(StoredKey::read(&self.path)?.public)
    }

    /// Loads the key, and checks that it can sign here.
    pub fn load(&self) -> Result<SigningKey, Failure> {
        let StoredKey { public, secret } = StoredKey::read(&self.path)?;
        if !matches!(secret, Secret::Elsewhere) {
            self.require_private()?;
        }
        let is_in_agent = || agent_keys().is_ok_and(|keys| keys.contains(&public));
        if !matches!(secret, Secret::Plain(_)) && !has_ssh_keygen() {
            return Err(unusable(
                &self.path,
                "it needs ssh-keygen, which is missing",
                INSTALL_HINT,
            ));
        }
        let signer = match secret {
            Secret::Plain(key) => Signer::InProcess(key),
            Secret::Encrypted | Secret::Elsewhere if is_in_agent() => Signer::Agent,
            Secret::Elsewhere => {
                let why = format!("ssh-agent does not hold the key {}", public.fingerprint());
                return Err(unusable(&self.path, why, "load its private half with ssh-add"));
            }
            Secret::Encrypted if !self.may_prompt => {
                let why =
                    "it has a passphrase, there is no terminal, and ssh-agent does not hold it";
                return Err(unusable(&self.path, why, format!("run: ssh-add {}", self.quoted())));
            }
            Secret::Encrypted | Secret::Other => {
                // For a key in PEM form, `ssh-keygen` reads the `.pub` file beside the real one.
                Signer::File { path: self.real_path(), may_prompt: self.may_prompt }
            }
        };
        Ok(SigningKey { public, signer })
    }

    /// Loads the key, which must be one of the keys that the roster lists for the caller.
    pub fn load_one_of<'a>(
        &self,
        enrolled: impl IntoIterator<Item = &'a PublicKey>,
    ) -> Result<SigningKey, Failure> {
        let enrolled: Vec<&PublicKey> = enrolled.into_iter().collect();
        let found = match self.exists().then(|| self.public_key()).transpose()? {
            Some(key) if enrolled.contains(&&key) => return self.load(),
            Some(key) => format!("{} is not in the roster", key.fingerprint()),
            None => "there is no such file".to_owned(),
        };
        let known = list(enrolled.iter().map(|key| key.fingerprint()));
        Err(unusable(
            &self.path,
            format!("{found}; the roster lists {known} for you"),
            "name that key with --signing-key FILE, enroll another with `cryptorun user add-key`, or replace lost keys with `cryptorun user recover`",
        ))
    }

    /// Returns the public key, after creating an Ed25519 key if the file does not exist.
    pub fn ensure(&self) -> Result<PublicKey, Failure> {
        if !self.exists() {
            let mut seed = [0; 32];
            let random = getrandom::fill(&mut seed).map_err(|it| io::Error::other(it.to_string()));
            let created =
                random.and_then(|()| self.write_new(&PrivateKey::from_seed(seed).to_openssh()));
            created.map_err(|error| self.cannot_write(&error))?;
        }
        self.public_key()
    }

    /// Makes the file refer to an existing key, and checks that it can sign here.
    ///
    /// # Errors
    /// The file already holds another key, or the key is unusable. The file is then unchanged.
    pub fn link(&self, key: &ExistingKey) -> Result<PublicKey, Failure> {
        if self.exists() {
            let held = self.public_key()?;
            if held != key.public {
                let (held, wanted) = (held.fingerprint(), key.public.fingerprint());
                return Err(Failure::usage_hint(
                    format!("{} already holds the key {held}, not {wanted}", self.path.display()),
                    "move that file away, or name another with --signing-key FILE",
                ));
            }
            return Ok(held);
        }
        let linked = match &key.private {
            Some(target) => {
                self.create_folder().and_then(|_| std::os::unix::fs::symlink(target, &self.path))
            }
            None => self.write_new(&format!("{}\n", key.public)),
        };
        linked.map_err(|error| self.cannot_write(&error))?;
        let loaded = self.load().inspect_err(|_| drop(std::fs::remove_file(&self.path)));
        Ok(loaded?.public)
    }

    /// Links to the key that `--ssh-key` names, or else does the same as [`Self::ensure`]. Then makes a test signature.
    ///
    /// # Errors
    /// The key does not sign. A new file is then removed again.
    pub async fn set_up(&self, ssh_key: Option<&str>) -> Result<PublicKey, Failure> {
        let is_new = !self.exists();
        let key = match ssh_key {
            Some(text) => self.link(&ExistingKey::find(text)?)?,
            None => self.ensure()?,
        };
        let tested = async { self.load()?.test().await }.await;
        if tested.is_err() && is_new {
            drop(std::fs::remove_file(&self.path));
        }
        tested.map(|()| key)
    }

    /// Renames the file to the first free name such as `signing_key.old1`, and returns that name.
    pub fn set_aside(&self) -> Result<PathBuf, Failure> {
        let name = |number: u16| {
            let mut name = self.path.clone().into_os_string();
            name.push(format!(".old{number}"));
            PathBuf::from(name)
        };
        let free = (1..u16::MAX).map(name).find(|path| path.symlink_metadata().is_err());
        let free = free.ok_or_else(|| io::Error::from(ErrorKind::AlreadyExists));
        let renamed = free.and_then(|free| std::fs::rename(&self.path, &free).map(|()| free));
        renamed.map_err(|error| self.cannot_write(&error))
    }

    /// Returns the file's folder, after creating it if it is missing.
    fn create_folder(&self) -> io::Result<&Path> {
        let folder = self.path.parent().filter(|it| !it.as_os_str().is_empty());
        let folder = folder.unwrap_or(Path::new("."));
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder).map(|()| folder)
    }

    /// Writes the file completely or not at all, and never over another.
    fn write_new(&self, text: &str) -> io::Result<()> {
        let folder = self.create_folder()?;
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist_noclobber(&self.path)?;
        std::fs::File::open(folder)?.sync_all()
    }

    fn require_private(&self) -> Result<(), Failure> {
        match self.path.metadata().is_ok_and(|it| it.permissions().mode() & 0o077 != 0) {
            true => Err(unusable(
                &self.path,
                "other users can access it",
                format!("run: chmod 600 {}", self.quoted()),
            )),
            false => Ok(()),
        }
    }

    /// Returns the real path for a suggested command.
    fn quoted(&self) -> String {
        shell_quote(self.real_path().display())
    }

    fn real_path(&self) -> PathBuf {
        self.path.canonicalize().unwrap_or_else(|_| self.path.clone())
    }

    fn cannot_write(&self, error: &io::Error) -> Failure {
        Failure::check_hint(
            format!("cannot write the signing key {}: {error}", self.path.display()),
            "name a file in a writable folder with --signing-key FILE",
        )
    }
}

impl ExistingKey {
    /// Finds a key from a private key file, a `.pub` file, a pasted public key, or `agent` for ssh-agent's only key.
    pub fn find(text: &str) -> Result<Self, Failure> {
        let text = text.trim().trim_matches(['"', '\'']);
        if text.eq_ignore_ascii_case("agent") {
            return only_agent_key().map(|public| Self { public, private: None });
        }
        if text.contains("PRIVATE KEY") {
            return Err(Failure::usage("give the name of the private key's file, not its content"));
        }
        let path = expand_home(Path::new(text));
        if text.contains(" AAAA") && !path.exists() {
            let public = text.parse().map_err(|error: SshError| Failure::usage(error))?;
            return Ok(Self { public, private: None });
        }
        let StoredKey { public, secret } = StoredKey::read(&path)?;
        let private = match secret {
            Secret::Elsewhere => Some(path.with_extension("")).filter(|beside| {
                StoredKey::read(beside)
                    .is_ok_and(|it| it.public == public && !matches!(it.secret, Secret::Elsewhere))
            }),
            _ => Some(path),
        };
        Ok(Self { public, private: private.and_then(|path| path.canonicalize().ok()) })
    }

    /// Makes a test signature, and returns the public key.
    pub async fn test(&self) -> Result<PublicKey, Failure> {
        let signer = match &self.private {
            Some(path) => KeyFile::at(path).load()?,
            None => SigningKey { public: self.public.clone(), signer: Signer::Agent },
        };
        signer.test().await.map(|()| signer.public)
    }
}

impl SigningKey {
    /// Signs a statement that approves nothing, to show that the key works here.
    pub async fn test(&self) -> Result<(), Failure> {
        self.sign(&Statement::new(action::TEST)).await.map(drop)
    }

    /// Signs a statement, which the caller must have checked.
    pub async fn sign(&self, statement: &Statement) -> Result<Signature, Failure> {
        let signed = match &self.signer {
            Signer::InProcess(key) => return Ok(key.sign(&statement.0)),
            Signer::Agent => self.run_ssh_keygen(None, false, statement).await,
            Signer::File { path, may_prompt } => {
                self.run_ssh_keygen(Some(path), *may_prompt, statement).await
            }
        };
        signed.map_err(|error| {
            Failure::check_hint(
                format!("ssh-keygen did not sign with {}: {error}", self.public.fingerprint()),
                "check the passphrase, the agent or the security key; OpenSSH 8.2 or later is needed",
            )
        })
    }

    async fn run_ssh_keygen(
        &self,
        private: Option<&Path>,
        may_prompt: bool,
        statement: &Statement,
    ) -> io::Result<Signature> {
        // The statement is passed as a file, which leaves stdin free for the passphrase.
        let folder = tempfile::tempdir()?;
        let [public, message, signature] =
            ["key.pub", "statement", "statement.sig"].map(|name| folder.path().join(name));
        std::fs::write(&public, format!("{}\n", self.public))?;
        std::fs::write(&message, &statement.0)?;
        let mut command = tokio::process::Command::new("ssh-keygen");
        command.args(["-q", "-Y", "sign", "-n", NAMESPACE, "-f"]);
        command.arg(private.unwrap_or(&public)).arg(&message);
        if !may_prompt {
            command.stdin(Stdio::null()).stderr(Stdio::piped()).env("SSH_ASKPASS_REQUIRE", "never");
        }
        let child = command.stdout(Stdio::null()).kill_on_drop(true).spawn()?;
        let output = tokio::time::timeout(SIGNING_TIMEOUT, child.wait_with_output()).await??;
        if !output.status.success() {
            let said = one_line(String::from_utf8_lossy(&output.stderr).trim());
            return Err(io::Error::other(format!("{said} ({})", output.status).trim().to_owned()));
        }
        let signature = Signature(std::fs::read_to_string(signature)?);
        match signature.verify(&statement.0).map_err(io::Error::other)? == self.public {
            true => Ok(signature),
            false => Err(io::Error::other("it used another key")),
        }
    }
}

/// Returns the place of the signing key that belongs to a TLS key.
pub(super) fn default_path(tls_key: &Path, config_folder: Option<PathBuf>) -> PathBuf {
    let beside = tls_key.with_file_name(KEY_FILE);
    let bundle = tls_key.with_file_name("");
    let is_in_deployment =
        bundle.join("../../state.json").exists() && bundle.join("../../users").is_dir();
    let config_folder =
        config_folder.filter(|_| is_in_deployment && beside.symlink_metadata().is_err());
    let elsewhere = config_folder.and_then(|folder| {
        let name = contexts::read(&bundle.join(BUNDLE_FILE)).ok()?.name.replace('/', "-");
        Some(folder.join("users").join(name).join(KEY_FILE))
    });
    elsewhere.unwrap_or(beside)
}

/// Replaces a leading `~`, which a shell leaves in `--option=~/file` and in quotes.
pub fn expand_home(path: &Path) -> PathBuf {
    match (path.strip_prefix("~"), std::env::var_os("HOME")) {
        (Ok(rest), Some(home)) => Path::new(&home).join(rest),
        _ => path.to_owned(),
    }
}

struct StoredKey {
    public: PublicKey,
    secret: Secret,
}

/// The state of the private half in a key file.
enum Secret {
    /// An Ed25519 key without a passphrase.
    Plain(Box<PrivateKey>),
    Encrypted,
    /// A key of another type, without a passphrase.
    Other,
    /// The file holds only the public key.
    Elsewhere,
}

impl StoredKey {
    fn read(path: &Path) -> Result<Self, Failure> {
        const FORMATS: &str = "give an OpenSSH private key or its .pub file";
        let text = read_limited(path).map_err(|error| unusable(path, error, FORMATS))?;
        let parse = |line: &str| line.parse().map_err(|it: SshError| unusable(path, it, FORMATS));
        let text = text.trim();
        if !text.contains("PRIVATE KEY-----") {
            return Ok(Self { public: parse(text)?, secret: Secret::Elsewhere });
        }
        if let Ok(key) = PrivateKey::from_openssh(text) {
            return Ok(Self { public: key.public_key(), secret: Secret::Plain(Box::new(key)) });
        }
        let (line, is_encrypted) = match ssh_key::PrivateKey::from_openssh(text) {
            Ok(key) => (key.public_key().to_openssh().ok(), key.is_encrypted()),
            // An older PEM file has its public key beside it.
            Err(_) => (read_public_beside(path), text.contains("ENCRYPTED")),
        };
        let line = line.ok_or_else(|| unusable(path, "it is not an SSH key", FORMATS))?;
        let secret = if is_encrypted { Secret::Encrypted } else { Secret::Other };
        Ok(Self { public: parse(&line)?, secret })
    }
}

fn read_public_beside(path: &Path) -> Option<String> {
    let mut name = path.canonicalize().ok()?.into_os_string();
    name.push(".pub");
    read_limited(Path::new(&name)).ok()
}

fn read_limited(path: &Path) -> io::Result<String> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a file"));
    }
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(KEY_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(text::decode(&bytes, InvalidBytes::Replace)?)
}

fn has_ssh_keygen() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join("ssh-keygen").is_file())
}

/// Returns ssh-agent's keys of the supported types.
fn agent_keys() -> Result<Vec<PublicKey>, Failure> {
    let output = Command::new("ssh-add").arg("-L").stdin(Stdio::null()).output();
    let output = output.map_err(|error| {
        Failure::usage_hint(format!("cannot run ssh-add: {error}"), INSTALL_HINT)
    })?;
    // Status 1 means that the agent holds no key.
    if !matches!(output.status.code(), Some(0 | 1)) {
        let hint = "start one and load your key: eval \"$(ssh-agent)\" && ssh-add";
        return Err(Failure::usage_hint("no ssh-agent is running", hint));
    }
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(|it| it.parse().ok()).collect())
}

fn only_agent_key() -> Result<PublicKey, Failure> {
    match agent_keys()?.as_slice() {
        [key] => Ok(key.clone()),
        [] => Err(Failure::usage_hint("ssh-agent holds no usable key", "load one with ssh-add")),
        keys => Err(Failure::usage_hint(
            format!(
                "ssh-agent holds several keys: {}",
                list(keys.iter().map(PublicKey::fingerprint))
            ),
            "give one key's .pub file, or its line from `ssh-add -L`",
        )),
    }
}

fn unusable(path: &Path, why: impl Display, hint: impl Display) -> Failure {
    Failure::usage_hint(format!("cannot use the signing key {}: {why}", path.display()), hint)
}
