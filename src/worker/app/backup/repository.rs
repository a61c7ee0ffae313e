//! The storage layout of backups: `backups/NAME.json` and `chunks/HH/HASH`, and under `spares/` a second copy of the
//! manifests and of some chunks.
//!
//! An object that is absent, fails its hash or lies on an unreadable sector is *damaged*. Any other error, such as an
//! outage or a refused key, says nothing about the object, and ends the command.

use super::manifest::{FORMAT, Manifest};
use super::with_path;
use crate::tiers::cold::storage::{ChunkReader, ObjectInfo, Storage};
use cryptorun_core::types::position::Hash;
use cryptorun_platform::disk::private;
use std::io::{self, Read};
use std::path::PathBuf;

pub(super) const MANIFESTS: &str = "backups";
const CHUNKS: &str = "chunks";
const SPARES: &str = "spares";
/// `EIO`, with which a disk reports an unreadable sector.
const UNREADABLE_SECTOR: i32 = 5;

pub(super) struct Repository {
    storage: Box<dyn Storage>,
    /// Local temporary file through which each object is written to the storage.
    temp_file: PathBuf,
}

impl Repository {
    pub fn new(storage: Box<dyn Storage>, temp_file: PathBuf) -> Self {
        Self { storage, temp_file }
    }

    pub fn address(&self) -> String {
        self.storage.address("").trim_end_matches('/').to_owned()
    }

    pub fn list(&self, folder: &str) -> io::Result<Vec<ObjectInfo>> {
        self.storage.list(folder).map_err(with_path(self.storage.address(folder).as_ref()))
    }

    /// Lists the chunks and the spares. The time that this takes grows with the data, so a backup does it only once.
    pub fn list_contents(&self) -> io::Result<Vec<ObjectInfo>> {
        Ok(self.list(CHUNKS)?.into_iter().chain(self.list(SPARES)?).collect())
    }

    pub fn exists(&self, name: &str) -> io::Result<bool> {
        let length = self.storage.len(name);
        Ok(length.map_err(with_path(self.storage.address(name).as_ref()))?.is_some())
    }

    /// Writes a manifest as a line of JSON followed by that line's hash. Never overwrites another one.
    pub fn commit(&self, manifest: &Manifest) -> io::Result<()> {
        let (json, name) = (serde_json::to_string(manifest)?, manifest_name(&manifest.name()));
        let text = format!("{json}\n\"{}\"\n", Hash::of(json.as_bytes()));
        private::write(&self.temp_file, text.as_bytes()).map_err(with_path(&self.temp_file))?;
        let address = self.storage.address(&name);
        if !self.storage.create(&self.temp_file, &name).map_err(with_path(address.as_ref()))? {
            return Err(io::Error::other(format!(
                "{address} exists; another host writes backups there"
            )));
        }
        self.write(&spare_name(&name), text.as_bytes())
    }

    /// Reads a manifest. The error is of the kind `InvalidData` if both copies are damaged.
    pub fn manifest(&self, name: &str) -> io::Result<Manifest> {
        let object = manifest_name(name);
        for copy in [object.clone(), spare_name(&object)] {
            let text = String::from_utf8_lossy(&self.read(&copy)?.unwrap_or_default()).into_owned();
            let is_intact = |(json, hash): &(&str, &str)| {
                hash.trim() == format!("\"{}\"", Hash::of(json.as_bytes()))
            };
            let Some((json, _)) = text.split_once('\n').filter(is_intact) else { continue };
            return match serde_json::from_str::<Manifest>(json) {
                Ok(manifest) if manifest.format == FORMAT => Ok(manifest),
                _ => {
                    let text = format!("backup {name} has an unknown format; use a newer release");
                    Err(io::Error::new(io::ErrorKind::Unsupported, text))
                }
            };
        }
        let text = format!("{} is damaged", self.storage.address(&object));
        Err(io::Error::new(io::ErrorKind::InvalidData, text))
    }

    /// Returns every hash that can still be found in a manifest, however damaged.
    pub fn hashes_in_manifest(&self, name: &str) -> io::Result<Vec<Hash>> {
        let bytes = self.read(&manifest_name(name))?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).split('"').filter_map(|it| it.parse().ok()).collect())
    }

    /// Reads a chunk or its spare. Returns `None` if both are damaged.
    pub fn chunk(&self, hash: &Hash) -> io::Result<Option<Vec<u8>>> {
        let name = chunk_name(hash);
        match self.read_verified(&name, hash)? {
            None => self.read_verified(&spare_name(&name), hash),
            intact => Ok(intact),
        }
    }

    /// Reads one copy of a chunk. Returns `None` if it is damaged.
    pub fn read_verified(&self, name: &str, hash: &Hash) -> io::Result<Option<Vec<u8>>> {
        Ok(self.read(name)?.filter(|bytes| Hash::of(bytes) == *hash))
    }

    pub fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        private::write(&self.temp_file, bytes).map_err(with_path(&self.temp_file))?;
        let replaced = self.storage.replace(&self.temp_file, name);
        replaced.map_err(with_path(self.storage.address(name).as_ref()))
    }

    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.storage.remove(name).map_err(with_path(self.storage.address(name).as_ref()))
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = Vec::new();
        match ChunkReader::of(&*self.storage, name).read_to_end(&mut bytes) {
            Ok(_) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.raw_os_error() == Some(UNREADABLE_SECTOR) => Ok(None),
            Err(error) => Err(with_path(self.storage.address(name).as_ref())(error)),
        }
    }
}

pub(super) fn manifest_name(name: &str) -> String {
    format!("{MANIFESTS}/{name}.json")
}

/// Returns the name of the backup that an object describes, if it is a manifest or its spare.
pub(super) fn backup_name(object: &str) -> Option<&str> {
    object.rsplit('/').next()?.strip_suffix(".json")
}

pub(super) fn chunk_name(hash: &Hash) -> String {
    format!("{CHUNKS}/{:02x}/{hash}", hash.0[0])
}

/// Returns the hash that an object's name states, if it is a chunk or its spare.
pub(super) fn chunk_hash(object: &str) -> Option<Hash> {
    object.rsplit('/').next()?.parse().ok()
}

pub(super) fn spare_name(object: &str) -> String {
    format!("{SPARES}/{object}")
}
