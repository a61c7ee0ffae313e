//! `cryptorun context`: named sets of endpoints and certificate files.
//!
//! A context is a file in the user's configuration folder, or a symlink to the context file in a user bundle (the
//! folder of credentials that `deploy render` writes for a user). With a symlink, a renewed bundle takes effect at
//! once.

use crate::args::ClientArgs;
use crate::failure::{Failure, settings_failure};
use cryptorun_platform::disk::private;
use cryptorun_platform::pki;
use cryptorun_platform::settings::Reader;
use cryptorun_platform::tls::{TlsFiles, error_chain};
use serde::Serialize;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// The name of the context file in a user bundle, the folder of credentials that `deploy render` writes for a user.
pub const BUNDLE_FILE: &str = "context.yaml";
/// Marks a data folder of `start`, and holds the id of the process that has locked it.
pub const START_LOCK_FILE: &str = "start.lock";
pub const CURRENT_CONTEXT_FILE: &str = "current-context";

/// The content of a context file.
#[derive(Clone, Debug, Serialize)]
pub struct ContextFile {
    pub name: String,
    pub endpoints: Vec<String>,
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub crl: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signing_key: Option<PathBuf>,
}

/// Adds the context of a user bundle and returns its name. A bundle with an enrollment gets its key.
///
/// # Errors
/// The bundle is unreadable, or the configuration folder is not writable.
pub fn add_from_bundle(bundle: &Path, name: Option<String>) -> Result<String, Failure> {
    let file = context_file_of(bundle);
    let ContextFile { name: own, ca, cert, key, crl, .. } = read(&file)?;
    let (name, files) = (name.unwrap_or(own), TlsFiles { cert, key, ca, crl });
    if let Some(enrollment) = files.enrollment() {
        pki::enroll(&enrollment, &files.cert, &files.key)
            .map_err(|it| Failure::check(error_chain(&it)))?;
    }
    let (target, path) =
        (lasting_path(&file).map_err(cannot_write(&file))?, new_context_path(&name)?);
    let temporary = path.with_extension("new");
    drop(std::fs::remove_file(&temporary));
    let linked = std::os::unix::fs::symlink(target, &temporary);
    linked.and_then(|()| std::fs::rename(&temporary, &path)).map_err(cannot_write(&path))?;
    Ok(name)
}

/// Makes a context the current one and returns a confirmation.
///
/// # Errors
/// There is no such context, or the configuration folder is not writable.
pub fn make_current(name: &str) -> Result<String, Failure> {
    read(&existing_context_path(name)?)?;
    let path = user_config_folder()?.join(CURRENT_CONTEXT_FILE);
    private::write(&path, format!("{name}\n").as_bytes()).map_err(cannot_write(&path))?;
    Ok(format!("the current context is {name}"))
}

/// Completes the client options from a context.
///
/// Options on the command line come first. A named context overrides the environment. The current context is used
/// only if no certificate is given, so that two identities are never mixed.
pub fn resolve(given: &ClientArgs) -> Result<ClientArgs, Failure> {
    let named = given.context.clone().filter(|name| !name.is_empty());
    let has_identity = given.cert.as_ref().is_some_and(|path| !path.as_os_str().is_empty());
    let default = || (!has_identity).then(current_context_name)?.ok().flatten();
    let Some(name) = named.clone().or_else(default) else {
        // The environment's signing key belongs to the environment's certificate.
        let set = |variable| std::env::var_os(variable).map(PathBuf::from);
        let is_mixed = set("CRYPTORUN_SIGNING_KEY") == given.signing_key
            && set("CRYPTORUN_CERT").is_some_and(|cert| Some(cert) != given.cert);
        let signing_key = given.signing_key.clone().filter(|_| !is_mixed);
        return Ok(ClientArgs { signing_key, ..given.clone() });
    };
    let profile = read(&match name.contains('/') {
        true => context_file_of(&crate::signing::expand_home(Path::new(&name))),
        false => existing_context_path(&name)?,
    })?;
    let is_kept = |variable: &str, value: &str| {
        !value.is_empty() && (named.is_none() || std::env::var(variable).as_deref() != Ok(value))
    };
    let path = |variable: &str, own: &Option<PathBuf>| {
        own.clone().filter(|path| is_kept(variable, &path.to_string_lossy()))
    };
    Ok(ClientArgs {
        endpoints: match is_kept("CRYPTORUN_ENDPOINTS", &given.endpoints.join(",")) {
            true => given.endpoints.clone(),
            false => profile.endpoints,
        },
        ca: path("CRYPTORUN_CA", &given.ca).or(Some(profile.ca)),
        cert: path("CRYPTORUN_CERT", &given.cert).or(Some(profile.cert)),
        key: path("CRYPTORUN_KEY", &given.key).or(Some(profile.key)),
        crl: path("CRYPTORUN_CRL", &given.crl).or(profile.crl),
        signing_key: path("CRYPTORUN_SIGNING_KEY", &given.signing_key).or(profile.signing_key),
        ..given.clone()
    })
}

pub fn save(name: String, client: &ClientArgs) -> Result<String, Failure> {
    let absolute = |path: &Option<PathBuf>| std::path::absolute(path.as_ref()?).ok();
    let missing =
        |option| Failure::usage(format!("a context needs a bundle, or the option {option}"));
    let profile = ContextFile {
        endpoints: crate::client::endpoints(&client.endpoints)?,
        ca: absolute(&client.ca).ok_or_else(|| missing("--ca"))?,
        cert: absolute(&client.cert).ok_or_else(|| missing("--cert"))?,
        key: absolute(&client.key).ok_or_else(|| missing("--key"))?,
        crl: absolute(&client.crl),
        signing_key: absolute(&client.signing_key.as_deref().map(crate::signing::expand_home)),
        name,
    };
    let (path, text) = (
        new_context_path(&profile.name)?,
        serde_yaml_ng::to_string(&profile).map_err(Failure::usage)?,
    );
    // Remove any symlink first: writing through it would modify a user bundle.
    drop(std::fs::remove_file(&path));
    private::write(&path, text.as_bytes()).map_err(cannot_write(&path))?;
    Ok(profile.name)
}

pub fn read(path: &Path) -> Result<ContextFile, Failure> {
    let real = lasting_path(path).unwrap_or_else(|_| path.read_link().unwrap_or(path.to_owned()));
    let base = real.parent().unwrap_or(Path::new(""));
    let profile = Reader::open(&real).map_err(settings_failure)?.build(|r| {
        let [ca, cert, key] =
            ["ca", "cert", "key"].map(|key| r.path(key).required().map(|it| base.join(it)));
        let [crl, signing_key] =
            ["crl", "signing_key"].map(|key| r.path(key).optional().map(|it| base.join(it)));
        let (name, endpoints) = (r.string("name").required(), r.strings("endpoints"));
        Some(ContextFile {
            name: name?,
            endpoints,
            ca: ca?,
            cert: cert?,
            key: key?,
            crl,
            signing_key,
        })
    });
    profile.map_err(Failure::usage)
}

/// Returns whether the file is in `deploy/users/NAME/` in a data folder of `start`.
pub fn belongs_to_start(bundle_file: &Path) -> bool {
    bundle_file.ancestors().nth(4).is_some_and(|folder| folder.join(START_LOCK_FILE).exists())
}

pub fn user_config_folder() -> Result<PathBuf, Failure> {
    let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    let missing = || Failure::usage("contexts need HOME or XDG_CONFIG_HOME to be set");
    Ok(base.ok_or_else(missing)?.join("cryptorun"))
}

pub fn current_context_name() -> Result<Option<String>, Failure> {
    let text = std::fs::read_to_string(user_config_folder()?.join(CURRENT_CONTEXT_FILE))
        .unwrap_or_default();
    Ok(Some(text.trim().to_owned()).filter(|name| !name.is_empty()))
}

pub fn list_context_names() -> Result<Vec<String>, Failure> {
    let entries =
        std::fs::read_dir(user_config_folder()?.join("contexts")).into_iter().flatten().flatten();
    let name = |entry: std::fs::DirEntry| {
        Some(entry.file_name().to_str()?.strip_suffix(".yaml")?.to_owned())
    };
    let mut names: Vec<String> = entries.filter_map(name).collect();
    names.sort();
    Ok(names)
}

pub fn existing_context_path(name: &str) -> Result<PathBuf, Failure> {
    let names = list_context_names()?;
    if !names.iter().any(|known| known == name) {
        let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        return Err(Failure::usage(format!("unknown context '{name}'; known: {known}")));
    }
    Ok(user_config_folder()?.join("contexts").join(format!("{name}.yaml")))
}

fn context_file_of(bundle: &Path) -> PathBuf {
    if bundle.is_dir() { bundle.join(BUNDLE_FILE) } else { bundle.to_owned() }
}

/// Resolves a path's links, except those inside a Kubernetes volume. They lead to a folder such as `..2026_01_31…`,
/// which is deleted when the Secret changes.
fn lasting_path(path: &Path) -> std::io::Result<PathBuf> {
    let real = path.canonicalize()?;
    let is_lasting = |part: &&OsStr| !part.as_encoded_bytes().starts_with(b"..");
    let outer: PathBuf = real.iter().filter(is_lasting).collect();
    Ok(if outer.canonicalize().is_ok_and(|it| it == real) { outer } else { real })
}

/// Checks a new context's name, creates the folder and returns the file's path.
fn new_context_path(name: &str) -> Result<PathBuf, Failure> {
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c)) {
        return Err(Failure::usage(
            "a context's name may contain only letters, digits and . _ - @",
        ));
    }
    let folder = user_config_folder()?.join("contexts");
    private::create_folder(&folder).map_err(cannot_write(&folder))?;
    Ok(folder.join(format!("{name}.yaml")))
}

pub fn cannot_write(path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    move |error| Failure::check(format!("cannot update {}: {error}", path.display()))
}
