//! `backup --all`: writes every virtual host into a temporary directory, and renames that when it
//! is complete.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use bellwether_client::Client;
use bellwether_protocol::topic_log;
use tempfile::TempDir;

use super::{
    Connector, FORMAT, MANIFEST, Manifest, SavedHost, definitions_path, messages_path,
    sessions_path,
};
use crate::data::{self, already_exists, sync_parent_dir};
use crate::definitions::ParameterJson;
use crate::{Console, Failure, Interrupts, Selection, definitions, sessions, users};

/// What a backup of the whole cluster holds.
#[derive(Default)]
pub struct Saved {
    pub virtual_hosts: u64,
    pub users: u64,
    pub messages: u64,
    /// The virtual host and name of every queue that could not be read.
    pub stopped: Vec<(String, String)>,
    pub warnings: Vec<String>,
}

/// Writes the backup to the new directory `dir`. `client` may be in any virtual host.
pub async fn save(
    client: &Client,
    connector: &dyn Connector,
    dir: &Path,
    console: &dyn Console,
    interrupts: &mut dyn Interrupts,
) -> Result<Saved, Failure> {
    // Fail before the messages are read if this user may not read the users.
    let users = interrupts.interruptible(users::read(client)).await?.len() as u64;
    let mut hosts = interrupts.interruptible(async { Ok(client.virtual_hosts().await?) }).await?;
    hosts.retain(|host| !host.deleting);

    let part = begin(dir)?;
    // A shovel's saved position must pass no message that its saved target lacks (G19).
    let mut parameters = Vec::new();
    for host in &hosts {
        let read = async {
            let client = connector.connect(host.name.as_str()).await?;
            ParameterJson::read(&client, console).await
        };
        parameters.push(interrupts.interruptible(read).await?);
    }

    let mut virtual_hosts = Vec::new();
    let mut totals = Saved { virtual_hosts: hosts.len() as u64, users, ..Saved::default() };
    for (index, (host, parameters)) in hosts.iter().zip(parameters).enumerate() {
        let name = &host.name;
        console.notice(&format!("saving virtual host {name} ({} of {})", index + 1, hosts.len()));
        let client = interrupts.interruptible(connector.connect(host.name.as_str())).await?;
        let saved =
            save_host(&client, part.path(), index, parameters, console, interrupts, &mut totals)
                .await?;
        virtual_hosts.push(saved);
    }
    let manifest = Manifest { format: FORMAT, virtual_hosts };
    finish(part, &manifest, dir)?;
    let stopped = manifest.stopped_queues().into_iter();
    totals.stopped = stopped.map(|(host, queue)| (host.to_owned(), queue.to_owned())).collect();
    Ok(totals)
}

/// Writes the files of the virtual host at `index` into `dir`, and returns its manifest entry.
async fn save_host(
    client: &Client,
    dir: &Path,
    index: usize,
    parameters: Vec<ParameterJson>,
    console: &dyn Console,
    interrupts: &mut dyn Interrupts,
    totals: &mut Saved,
) -> Result<SavedHost, Failure> {
    let path = messages_path(dir, index);
    let mut saved = data::save(client, &path, &Selection::default(), console, interrupts).await?;

    // A message can move from a queue to a session, so this order cannot miss one.
    let path = sessions_path(dir, index);
    let written = interrupts.interruptible(sessions::save_if_readable(client, &path)).await?;
    if written.is_none() {
        saved.stopped.push(topic_log::QUEUE.to_owned());
    }
    let has_sessions = written == Some(true);

    // The definitions come last, so that they include every saved queue that still exists.
    let file = definitions_path(dir, index);
    let with_users = index == 0;
    let save = definitions::save(client, &file, with_users, Some(parameters), console);
    interrupts.interruptible(save).await?;

    totals.messages += saved.messages();
    totals.warnings.extend(saved.warnings);
    let name = client.virtual_host().to_string();
    let has_queues = !saved.kept.is_empty();
    Ok(SavedHost { name, has_queues, has_sessions, stopped_queues: saved.stopped })
}

/// A private directory beside `dir`, which is removed when it is dropped.
fn begin(dir: &Path) -> Result<TempDir, Failure> {
    let Some((parent, name)) = dir.parent().zip(dir.file_name()).filter(|_| !dir.exists()) else {
        return Err(already_exists(dir));
    };
    let mut prefix = name.to_owned();
    prefix.push(".part-");
    let part = tempfile::Builder::new()
        .prefix(&prefix)
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent);
    part.map_err(Failure::not_done)
}

fn finish(part: TempDir, manifest: &Manifest, dir: &Path) -> Result<(), Failure> {
    let path = part.path().join(MANIFEST);
    definitions::write_new(
        &path,
        &serde_json::to_vec_pretty(manifest).map_err(Failure::not_done)?,
    )?;
    sync_parent_dir(&path)?;
    // A rename fails rather than replace a file or a directory that has entries.
    std::fs::rename(part.path(), dir)
        .map_err(|error| Failure::NotDone(format!("{}: {error}", dir.display())))?;
    drop(part.keep());
    sync_parent_dir(dir)
}
