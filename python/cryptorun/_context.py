"""Finds the endpoints and certificate files by the same rules as the command line."""

import os
import ssl
from dataclasses import dataclass
from pathlib import Path

import yaml

from ._errors import ConfigurationError
from ._revocation import Entry, read_revoked

HINT = "run `cryptorun start`, or add a user bundle with `cryptorun context add FOLDER`"


@dataclass(frozen=True)
class Context:
    endpoints: list[str]
    """The nodes' addresses."""
    workers: list[str]
    """Entries of the form `REGION=HOST:PORT` or `HOST:PORT`, for use if no node lists the workers."""
    ca: Path
    cert: Path
    key: Path
    crl: Path | None

    def modified(self) -> list[int]:
        """Returns the modification times of the files, which change when a bundle is renewed."""
        try:
            return [path.stat().st_mtime_ns for path in (self.ca, self.cert, self.key, self.crl) if path]
        except OSError as error:
            is_new = self.ca.with_name("enrollment.pem").exists()
            hint = f"; to create this host's key, run: cryptorun context add {self.ca.parent}" if is_new else ""
            raise ConfigurationError(f"cannot read {error.filename}: {error.strerror}{hint}") from error

    def belongs_to_start(self) -> bool:
        """Returns whether the certificate is in `deploy/users/NAME` of a data folder of `cryptorun start`."""
        return any(os.path.exists(it / "start.lock") for it in self.cert.parents[3:4])

    def load_tls(self) -> tuple[ssl.SSLContext, set[Entry]]:
        """Returns the TLS settings and the revoked certificates."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.minimum_version = ssl.TLSVersion.TLSv1_3
        try:
            tls.load_verify_locations(self.ca)
            tls.load_cert_chain(self.cert, self.key)
            lists = self.crl.read_text(errors="replace") if self.crl else ""
            if lists.strip():
                tls.load_verify_locations(self.crl)
        except OSError as error:
            raise ConfigurationError(f"cannot load {self.cert} with its key and CA: {error}") from error
        return tls, read_revoked(lists)


def resolve(name: str | os.PathLike[str] | None) -> Context:
    """Returns a named context, a user bundle's, the environment's, or else the current one."""
    name = name or variable("CONTEXT")
    if name:
        return read(find(name))
    if cert := variable("CERT"):
        if missing := [it for it in ("CA", "KEY") if not variable(it)]:
            raise ConfigurationError(f"CRYPTORUN_CERT is set, but CRYPTORUN_{missing[0]} is not")
        if not variable("ENDPOINTS") and not variable("WORKERS"):
            raise ConfigurationError("CRYPTORUN_CERT is set, but CRYPTORUN_ENDPOINTS is not")
        ca, key, crl = Path(variable("CA")), Path(variable("KEY")), variable("CRL")
        return Context(listed("ENDPOINTS"), listed("WORKERS"), ca, Path(cert), key, Path(crl) if crl else None)
    try:
        current = (config_folder() / "current-context").read_text().strip()
    except OSError:
        current = ""
    if not current:
        raise ConfigurationError(f"there is no current context; {HINT}")
    return read(find(current), listed("ENDPOINTS"))


def variable(name: str) -> str:
    return os.environ.get(f"CRYPTORUN_{name}", "").strip()


def listed(name: str) -> list[str]:
    return [it.strip() for it in variable(name).split(",") if it.strip()]


def config_folder() -> Path:
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "cryptorun"


def find(name: str | os.PathLike[str]) -> Path:
    known = {path.stem: path for path in (config_folder() / "contexts").glob("*.yaml")}
    if isinstance(name, str) and name in known:
        return known[name]
    path = Path(name).expanduser()
    if path.exists():
        return path / "context.yaml" if path.is_dir() else path
    raise ConfigurationError(f"unknown context '{name}'; known: {', '.join(sorted(known)) or 'none'}")


def lasting_path(path: Path) -> Path:
    """Resolves links, except those into the folder that Kubernetes deletes when a mounted Secret changes."""
    real = path.resolve()
    outer = Path(*(part for part in real.parts if not part.startswith("..")))
    return outer if outer.resolve() == real else real


def read(path: Path, endpoints: list[str] | None = None) -> Context:
    # A context may link to a bundle, whose paths are relative to its own folder.
    path = lasting_path(path)
    try:
        content = yaml.safe_load(path.read_bytes())
        files = [path.parent / Path(content[key]).expanduser() for key in ("ca", "cert", "key")]
        crl = path.parent / Path(content["crl"]).expanduser() if content.get("crl") else None
        own = content["endpoints"]
    except KeyError as error:
        raise ConfigurationError(f"the context {path} lacks the key {error}") from error
    except (OSError, TypeError, yaml.YAMLError) as error:
        raise ConfigurationError(f"cannot read the context {path}: {error}") from error
    own = own.split(",") if isinstance(own, str) else own
    return Context(endpoints or [str(it).strip() for it in own], [], files[0], files[1], files[2], crl)
