//! A directory of generated files, which only their owner can read. Each write is atomic.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use bellwether_tls::make::Pair;

use crate::commands::certs::{failed, replace};
use crate::outcome::Failure;

pub struct Directory(PathBuf);

impl Directory {
    /// The directory is created by the first write.
    pub fn new(path: &Path) -> Directory {
        Directory(path.to_owned())
    }

    pub fn child(&self, name: &str) -> Directory {
        Directory(self.path(name))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub fn has(&self, name: &str) -> bool {
        self.path(name).exists()
    }

    pub fn is_empty(&self) -> Result<bool, Failure> {
        match self.0.read_dir() {
            Ok(mut entries) => Ok(entries.next().is_none()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(failed(&self.0, &error)),
        }
    }

    pub fn read(&self, name: &str) -> Result<String, Failure> {
        let path = self.path(name);
        bellwether_text::read_file(&path).map_err(|error| failed(&path, &error))
    }

    pub fn read_pair(&self, name: &str) -> Result<Pair, Failure> {
        let certificate = self.read(&format!("{name}.crt"))?;
        Ok(Pair { certificate, key: self.read(&format!("{name}.key"))? })
    }

    pub fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.0);
        created.map_err(|error| failed(&self.0, &error))?;
        replace(&self.path(name), text)
    }

    /// Keeps an existing file, which the operator may have edited.
    pub fn write_if_missing(&self, name: &str, text: &str) -> Result<(), Failure> {
        if self.has(name) { Ok(()) } else { self.write(name, text) }
    }

    pub fn remove(&self, name: &str) -> Result<(), Failure> {
        let path = self.path(name);
        if !self.has(name) {
            return Ok(());
        }
        std::fs::remove_file(&path).map_err(|error| failed(&path, &error))
    }

    pub fn write_pair(&self, name: &str, pair: &Pair) -> Result<(), Failure> {
        self.write(&format!("{name}.key"), &pair.key)?;
        self.write(&format!("{name}.crt"), &pair.certificate)
    }
}
