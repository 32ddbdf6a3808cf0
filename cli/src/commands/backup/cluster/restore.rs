//! `restore --all`: checks the whole backup, restores one virtual host after another, and ends with
//! the links, the lowered limits and the users. No application can therefore log in before its data
//! is back, and no link touches a queue that is being filled.

use std::path::PathBuf;

use bellwether_client::{Client, Put};
use serde_json::json;

use super::{Connector, Manifest, SavedHost, definitions_path, messages_path, sessions_path};
use crate::commands::backup::data::{self, Contents, Progress, expiry_note};
use crate::commands::backup::definitions::{self, Definitions, Planned};
use crate::commands::backup::{RestoreArgs, own_permissions, sessions, stopped};
use crate::commands::table::{counted, print_json, print_line, print_notice, print_warning};
use crate::outcome::Failure;
use crate::signals::Signals;

/// The validated backup of one virtual host.
struct Host {
    definitions: Definitions,
    messages: Option<Contents>,
    /// It is read again in its turn, so that only one snapshot is in memory.
    sessions: Option<PathBuf>,
}

/// What the restored virtual hosts leave behind.
struct Restored {
    /// These files stay until the end, so that a repeated command skips the finished queues.
    progress: Vec<Progress>,
    warnings: Vec<String>,
}

pub async fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let manifest = Manifest::read(&args.file)?;
    let (hosts, last) = tokio::task::block_in_place(|| read(args, &manifest))?;
    let warnings = Vec::from_iter(incomplete_warning(&manifest));
    for warning in &warnings {
        print_warning(warning);
    }
    let connector = Connector(&args.client, args.client.builder()?);
    for wanted in hosts.iter().map(|host| &host.definitions).chain([&last]) {
        let client = connector.connect(&wanted.virtual_host).await?;
        let mut planned = Planned::new(args, &client, wanted).await?;
        let has_all_permissions = own_permissions::lacking(&client).await?.is_none();
        planned.check(has_all_permissions).await?;
        if args.dry_run {
            planned.print_remarks();
        }
    }
    if args.dry_run {
        return print_report(args, &hosts, &last, &warnings);
    }
    let mut signals = Signals::catch()?;
    let mut restored = Restored { progress: Vec::new(), warnings };
    for (index, host) in hosts.iter().enumerate() {
        let name = &host.definitions.virtual_host;
        print_notice(&format!("restoring virtual host {name} ({} of {})", index + 1, hosts.len()));
        let client = signals.interruptible(connector.connect(name)).await?;
        let lacking = own_permissions::lacking(&client).await?;
        let work = restore_host(args, &client, host, &mut signals, &mut restored);
        own_permissions::with_all(&client, lacking, Box::pin(work)).await?;
    }
    signals.interruptible(restore_links_and_users(args, &connector, &hosts, &last)).await?;
    for progress in restored.progress {
        progress.finish()?;
    }
    print_report(args, &hosts, &last, &restored.warnings)
}

fn incomplete_warning(manifest: &Manifest) -> Option<String> {
    let queues = manifest.stopped_queues();
    if queues.is_empty() {
        return None;
    }
    let names = stopped::names(&queues);
    Some(format!("the backup lacks the messages of these queues, which it could not read: {names}"))
}

/// Validates every file. Returns the virtual hosts, and the definitions to restore after them.
fn read(args: &RestoreArgs, manifest: &Manifest) -> Result<(Vec<Host>, Definitions), Failure> {
    let mut hosts = Vec::new();
    let mut last = Definitions::default();
    for (index, SavedHost { name, has_queues, has_sessions, .. }) in
        manifest.virtual_hosts.iter().enumerate()
    {
        let mut definitions = definitions::load(&definitions_path(&args.file, index), name)?;
        if args.without_links {
            definitions.parameters.retain(definitions::ParameterJson::is_limit);
        }
        let users = definitions.users.take();
        if index == 0 {
            last.virtual_host.clone_from(name);
            last.users = users;
            last.settings.clone_from(&definitions.settings);
        }
        definitions.settings = definitions::without_lowered_limits(&last.settings);
        // A queue without a definition was deleted during the backup.
        let is_defined = |queue: &str| definitions.queues.contains_key(queue);
        let read = || Contents::read(&messages_path(&args.file, index), name, is_defined);
        let messages = has_queues.then(read).transpose()?;
        let sessions = has_sessions.then(|| sessions_path(&args.file, index));
        if let Some(path) = &sessions {
            // Reading the file validates it.
            sessions::Saved::open(path)?;
        }
        hosts.push(Host { definitions, messages, sessions });
    }
    Ok((hosts, last))
}

async fn restore_host(
    args: &RestoreArgs,
    client: &Client,
    host: &Host,
    signals: &mut Signals,
    restored: &mut Restored,
) -> Result<(), Failure> {
    let define = async {
        // An empty virtual host exists only if it is added.
        client.put(Put::VirtualHost(client.virtual_host().clone(), None)).await?;
        // A byte limit counts only the messages that arrive after it, so operator policies come now.
        let mut wanted = host.definitions.clone();
        wanted.parameters.retain(definitions::ParameterJson::is_limit);
        let mut planned = Planned::new(args, client, &wanted).await?;
        planned.create().await.map(|()| planned.warnings)
    };
    restored.warnings.extend(signals.interruptible(define).await?);
    // Sessions come first, because a restored queue may send them its dead letters.
    if let Some(path) = &host.sessions {
        let saved = sessions::Saved::open(path)?;
        let import = saved.import(client);
        print_notice(&sessions::added_line(signals.interruptible(import).await?));
    }
    let Some(messages) = &host.messages else { return Ok(()) };
    let mut restore = signals.interruptible(data::Restore::prepare(args, client, messages)).await?;
    restore.run(signals).await?;
    restored.progress.push(restore.progress);
    restored.warnings.extend(restore.warnings);
    Ok(())
}

/// Creates the links of every virtual host, and then the settings and the users in `last`.
async fn restore_links_and_users(
    args: &RestoreArgs,
    connector: &Connector<'_>,
    hosts: &[Host],
    last: &Definitions,
) -> Result<(), Failure> {
    for host in hosts {
        let Definitions { virtual_host, parameters, .. } = &host.definitions;
        let parameters = Vec::from_iter(parameters.iter().filter(|one| !one.is_limit()).cloned());
        if parameters.is_empty() {
            continue;
        }
        let links = Definitions { parameters, ..Definitions::default() };
        let client = connector.connect(virtual_host).await?;
        Planned::new(args, &client, &links).await?.create().await?;
    }
    let client = connector.connect(&last.virtual_host).await?;
    let mut planned = Planned::new(args, &client, last).await?;
    planned.create().await?;
    planned.restore_users().await
}

fn print_report(
    args: &RestoreArgs,
    hosts: &[Host],
    last: &Definitions,
    warnings: &[String],
) -> Result<(), Failure> {
    let sum = |count: fn(&Contents) -> u64| {
        hosts.iter().flat_map(|host| &host.messages).map(count).sum::<u64>()
    };
    let messages = sum(Contents::messages);
    let expired = sum(Contents::expired);
    let users = last.users.as_ref().map_or(0, |users| users.len() as u64);
    if args.client.json {
        return print_json(&json!({
            "dry_run": args.dry_run, "virtual_hosts": hosts.len(), "users": users,
            "messages": messages, "expire_on_arrival": expired, "warnings": warnings,
        }));
    }
    print_line(&format!(
        "{} {}, {} and {}{}",
        if args.dry_run { "would restore" } else { "restored" },
        counted(hosts.len() as u64, "virtual host", "virtual hosts"),
        counted(users, "user", "users"),
        counted(messages, "message", "messages"),
        expiry_note(expired)
    ))
}
