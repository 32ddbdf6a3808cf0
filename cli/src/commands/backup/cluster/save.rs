//! `backup --all`: writes every virtual host into a temporary directory, and renames that when it
//! is complete.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use bellwether_client::Client;
use bellwether_protocol::topic_log;
use serde_json::json;
use tempfile::TempDir;

use super::{
    Connector, FORMAT, MANIFEST, Manifest, SavedHost, definitions_path, messages_path,
    sessions_path,
};
use crate::commands::backup::data::{self, already_exists, sync_parent_dir};
use crate::commands::backup::definitions::ParameterJson;
use crate::commands::backup::{BackupArgs, definitions, sessions, stopped, users};
use crate::commands::table::{counted, print_notice};
use crate::outcome::Failure;
use crate::signals::Signals;

/// What the final report says about the whole backup.
struct Totals {
    users: u64,
    messages: u64,
    warnings: Vec<String>,
}

pub async fn backup(args: &BackupArgs, file: &Path) -> Result<(), Failure> {
    let connector = Connector(&args.client, args.client.builder()?);
    let client = connector.connect(args.client.vhost.as_str()).await?;
    // Fail before the messages are read if this user may not read the users.
    let users = users::read(&client).await?.len() as u64;
    let mut hosts = client.virtual_hosts().await?;
    hosts.retain(|host| !host.deleting);

    let mut signals = Signals::catch()?;
    let part = begin(file)?;
    // A shovel's saved position must pass no message that its saved target lacks (G19).
    let mut parameters = Vec::new();
    for host in &hosts {
        let read = async {
            let client = connector.connect(host.name.as_str()).await?;
            ParameterJson::read(&client).await
        };
        parameters.push(signals.interruptible(read).await?);
    }

    let mut virtual_hosts = Vec::new();
    let mut totals = Totals { users, messages: 0, warnings: Vec::new() };
    for (index, (host, parameters)) in hosts.iter().zip(parameters).enumerate() {
        let name = host.name.to_string();
        print_notice(&format!("saving virtual host {name} ({} of {})", index + 1, hosts.len()));
        let client = signals.interruptible(connector.connect(host.name.as_str())).await?;
        let saved =
            save_host(&client, name, part.path(), index, parameters, &mut signals, &mut totals)
                .await?;
        virtual_hosts.push(saved);
    }
    let manifest = Manifest { format: FORMAT, virtual_hosts };
    finish(part, &manifest, file)?;

    print_report(args, &manifest, &totals)?;
    stopped::check(stopped::INCOMPLETE, &manifest.stopped_queues())
}

/// Writes the files of the virtual host at `index` into `dir`, and returns its manifest entry.
async fn save_host(
    client: &Client,
    name: String,
    dir: &Path,
    index: usize,
    parameters: Vec<ParameterJson>,
    signals: &mut Signals,
    totals: &mut Totals,
) -> Result<SavedHost, Failure> {
    let mut saved = data::save(client, &messages_path(dir, index), &[], signals).await?;

    // A message can move from a queue to a session, so this order cannot miss one.
    let path = sessions_path(dir, index);
    let written = signals.interruptible(sessions::save_if_readable(client, &path)).await?;
    if written.is_none() {
        saved.stopped.push(topic_log::QUEUE.to_owned());
    }
    let has_sessions = written == Some(true);

    // The definitions come last, so that they include every saved queue that still exists.
    let file = definitions_path(dir, index);
    let with_users = index == 0;
    signals.interruptible(definitions::save(client, &file, with_users, Some(parameters))).await?;

    totals.messages += saved.messages();
    totals.warnings.extend(saved.warnings);
    let has_queues = !saved.kept.is_empty();
    Ok(SavedHost { name, has_queues, has_sessions, stopped_queues: saved.stopped })
}

fn print_report(args: &BackupArgs, manifest: &Manifest, totals: &Totals) -> Result<(), Failure> {
    let host_count = manifest.virtual_hosts.len();
    if args.client.json {
        let mut stopped_queues = Vec::new();
        for (host, queue) in manifest.stopped_queues() {
            stopped_queues.push(json!({ "virtual_host": host, "queue": queue }));
        }
        return args.report_json(&json!({
            "file": args.file,
            "virtual_hosts": host_count,
            "users": totals.users,
            "messages": totals.messages,
            "stopped": stopped_queues,
            "warnings": totals.warnings,
        }));
    }
    args.report(&format!(
        "Wrote {}, {} and {} to {}.",
        counted(host_count as u64, "virtual host", "virtual hosts"),
        counted(totals.users, "user", "users"),
        counted(totals.messages, "message", "messages"),
        args.destination()
    ))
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
