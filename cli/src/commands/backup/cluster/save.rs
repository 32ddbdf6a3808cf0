//! `backup --all`: writes every virtual host into a temporary directory, and renames that when it
//! is complete.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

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
use crate::commands::table::{counted, print_json, print_line, print_notice};
use crate::outcome::Failure;
use crate::signals::Signals;

pub async fn backup(args: &BackupArgs) -> Result<(), Failure> {
    let connector = Connector(&args.client, args.client.builder()?);
    let client = connector.connect(args.client.vhost.as_str()).await?;
    // Fail before the messages are read if this user may not read the users.
    let users = users::read(&client).await?.len() as u64;
    let mut hosts = client.virtual_hosts().await?;
    hosts.retain(|host| !host.deleting);

    let (mut signals, part) = (Signals::catch()?, begin(&args.file)?);
    let (mut virtual_hosts, mut messages, mut warnings) = (Vec::new(), 0, Vec::new());
    // A shovel's saved position must pass no message that its saved target lacks (G19).
    let mut parameters = Vec::new();
    for host in &hosts {
        let read =
            async { ParameterJson::read(&connector.connect(host.name.as_str()).await?).await };
        parameters.push(signals.interruptible(read).await?);
    }
    for (index, (host, parameters)) in hosts.iter().zip(parameters).enumerate() {
        print_notice(&format!(
            "saving virtual host {} ({} of {})",
            host.name,
            index + 1,
            hosts.len()
        ));
        let client = signals.interruptible(connector.connect(host.name.as_str())).await?;
        let mut saved =
            data::save(&client, &messages_path(part.path(), index), &[], &mut signals).await?;
        // A message can move from a queue to a session, so this order cannot miss one.
        let snapshot = signals.interruptible(sessions::export_unless_stopped(&client)).await?;
        if snapshot.is_none() {
            saved.stopped.push(topic_log::QUEUE.to_owned());
        }
        let snapshot = snapshot.unwrap_or_default();
        let has_sessions = !snapshot.is_empty();
        if has_sessions {
            sessions::write(&sessions_path(part.path(), index), &snapshot)?;
        }
        // The definitions come last, so that they include every saved queue that still exists.
        let file = definitions_path(part.path(), index);
        signals
            .interruptible(definitions::save(&client, &file, index == 0, Some(parameters)))
            .await?;
        virtual_hosts.push(SavedHost {
            name: host.name.to_string(),
            has_queues: !saved.kept.is_empty(),
            has_sessions,
            stopped_queues: std::mem::take(&mut saved.stopped),
        });
        messages += saved.messages();
        warnings.extend(saved.warnings);
    }
    let manifest = Manifest { format: FORMAT, virtual_hosts };
    finish(part, &manifest, &args.file)?;

    let stopped = manifest.stopped_queues();
    if args.client.json {
        let as_json =
            |(host, queue): &(&str, &str)| json!({ "virtual_host": host, "queue": queue });
        print_json(&json!({
            "file": args.file, "virtual_hosts": hosts.len(), "users": users, "messages": messages,
            "stopped": Vec::from_iter(stopped.iter().map(as_json)), "warnings": warnings,
        }))?;
    } else {
        print_line(&format!(
            "Wrote {}, {} and {} to {}.",
            counted(hosts.len() as u64, "virtual host", "virtual hosts"),
            counted(users, "user", "users"),
            counted(messages, "message", "messages"),
            args.file.display()
        ))?;
    }
    stopped::check(stopped::INCOMPLETE, &stopped)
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
