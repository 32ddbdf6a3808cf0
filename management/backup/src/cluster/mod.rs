//! Backups of a whole cluster. One is a directory with a manifest and, for the virtual host at
//! index N of the manifest, the definitions `N.json`, the messages `N.backup` and the MQTT sessions
//! `N.sessions`. The users and the settings are those in `0.json`.

mod link_backlogs;
mod restore;
mod save;

use std::path::{Path, PathBuf};

use bellwether_client::Client;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::Failure;
pub use restore::Restore;
pub use save::{Saved, save};

const MANIFEST: &str = "manifest.json";
/// The manifest format that this build writes, and the newest that it reads.
const FORMAT: u32 = 1;

/// Connects to one virtual host after another.
pub trait Connector: Sync {
    fn connect<'a>(&'a self, host: &'a str) -> BoxFuture<'a, Result<Client, Failure>>;
}

#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    format: u32,
    #[serde(default)]
    virtual_hosts: Vec<SavedHost>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedHost {
    name: String,
    /// Whether it has a file of messages.
    has_queues: bool,
    /// Whether it has a file of sessions and retained messages.
    #[serde(default)]
    has_sessions: bool,
    /// The queues whose messages are missing because they had stopped or had no leader. The topic
    /// log stands for the MQTT sessions. Older releases ignore this, and restore everything else.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stopped_queues: Vec<String>,
}

impl Manifest {
    /// The virtual host and name of every queue that the backup could not read.
    fn stopped_queues(&self) -> Vec<(&str, &str)> {
        let mut queues = Vec::new();
        for host in &self.virtual_hosts {
            queues.extend(host.stopped_queues.iter().map(|it| (host.name.as_str(), it.as_str())));
        }
        queues
    }

    fn read(dir: &Path) -> Result<Manifest, Failure> {
        let path = dir.join(MANIFEST);
        let invalid = |why: String| Failure::Usage(format!("{}: {why}", path.display()));
        let text = super::definitions::read_file(&path).map_err(|error| {
            invalid(format!("{error}; --all needs a directory written by `backup --all`"))
        })?;
        let text = bellwether_text::decode(&text).map_err(|error| invalid(error.to_string()))?;
        match serde_json::from_str(&text).map_err(|error| invalid(error.to_string()))? {
            Manifest { format, .. } if format > FORMAT => Err(invalid(format!(
                "the backup has format {format}, but this version of Bellwether supports formats \
                 up to {FORMAT}: restore it with a newer version"
            ))),
            Manifest { virtual_hosts, .. } if virtual_hosts.is_empty() => {
                Err(invalid("it lists no virtual host".to_owned()))
            }
            manifest => Ok(manifest),
        }
    }
}

fn definitions_path(dir: &Path, index: usize) -> PathBuf {
    dir.join(format!("{index}.json"))
}

fn messages_path(dir: &Path, index: usize) -> PathBuf {
    dir.join(format!("{index}.backup"))
}

fn sessions_path(dir: &Path, index: usize) -> PathBuf {
    dir.join(format!("{index}.sessions"))
}
