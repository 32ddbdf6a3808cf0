//! `backup --all`: writes every virtual host into a temporary directory, and renames that when it
//! is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use bellwether_client::Client;
use bellwether_protocol::topic_log;
use futures::future::join_all;
use tempfile::TempDir;

use super::{
    Connector, FORMAT, MANIFEST, Manifest, SavedHost, definitions_path, messages_path,
    sessions_path,
};
use crate::data::{self, EarlyPause, already_exists, sync_parent_dir};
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

    let names: Vec<&str> = hosts.iter().map(|host| host.name.as_str()).collect();
    let late_sources = late_sources(&names, &parameters);
    let mut early_pauses = BTreeMap::new();
    let mut totals = Saved { virtual_hosts: hosts.len() as u64, users, ..Saved::default() };
    let save_hosts = async {
        for index in late_sources {
            let client = interrupts.interruptible(connector.connect(names[index])).await?;
            let pause = early_pauses.entry(index).or_insert_with(EarlyPause::new);
            interrupts.interruptible(pause.begin(&client)).await?;
        }
        let mut saved = Vec::new();
        for (index, (name, parameters)) in names.iter().zip(parameters).enumerate() {
            console.notice(&format!(
                "saving virtual host {name} ({} of {})",
                index + 1,
                names.len()
            ));
            let client = interrupts.interruptible(connector.connect(name)).await?;
            let host = Host { index, parameters, early_pause: early_pauses.get(&index) };
            saved.push(
                save_host(&client, part.path(), host, console, interrupts, &mut totals).await?,
            );
            if let Some(pause) = early_pauses.remove(&index) {
                pause.end(console).await;
            }
        }
        Ok::<_, Failure>(saved)
    };
    let virtual_hosts = save_hosts.await;
    join_all(early_pauses.into_values().map(|pause| pause.end(console))).await;
    let manifest = Manifest { format: FORMAT, virtual_hosts: virtual_hosts? };
    finish(part, &manifest, dir)?;
    let stopped = manifest.stopped_queues().into_iter();
    totals.stopped = stopped.map(|(host, queue)| (host.to_owned(), queue.to_owned())).collect();
    Ok(totals)
}

/// The indexes of the virtual hosts from which a link moves messages to an earlier one. A message
/// that it moved between their turns would be in neither file.
fn late_sources(hosts: &[&str], parameters: &[Vec<ParameterJson>]) -> BTreeSet<usize> {
    let index_of = |name: &String| hosts.iter().position(|host| host == name);
    let mut late = BTreeSet::new();
    for (host, parameters) in hosts.iter().zip(parameters) {
        for (sources, targets) in parameters.iter().map(|link| link.link_ends(host)) {
            let Some(first_target) = targets.iter().filter_map(index_of).min() else { continue };
            late.extend(sources.iter().filter_map(index_of).filter(|at| *at > first_target));
        }
    }
    late
}

/// A virtual host at its turn.
struct Host<'a> {
    index: usize,
    parameters: Vec<ParameterJson>,
    early_pause: Option<&'a EarlyPause>,
}

/// Writes the files of a virtual host into `dir`, and returns its manifest entry.
async fn save_host(
    client: &Client,
    dir: &Path,
    Host { index, parameters, early_pause }: Host<'_>,
    console: &dyn Console,
    interrupts: &mut dyn Interrupts,
    totals: &mut Saved,
) -> Result<SavedHost, Failure> {
    let path = messages_path(dir, index);
    let all = Selection::default();
    let mut saved = data::save_after(early_pause, client, &path, &all, console, interrupts).await?;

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
