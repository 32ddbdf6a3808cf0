//! `backup --all` and `restore --all`.

use std::path::Path;
use std::sync::OnceLock;

use bellwether_backup::cluster::{Connector, Restore, Saved, save};
use bellwether_backup::data::Contents;
use bellwether_backup::stopped;
use bellwether_client::{Client, ClientBuilder};
use futures::future::BoxFuture;
use serde_json::json;

use super::data::expiry_note;
use super::{BackupArgs, RestoreArgs, Terminal};
use crate::commands::ClientArgs;
use crate::commands::policy_change::print_loss;
use crate::commands::table::{counted, print_json, print_line};
use crate::outcome::Failure;
use crate::signals::Signals;

pub async fn backup(args: &BackupArgs, dir: &Path) -> Result<(), Failure> {
    let connections = Connections::new(&args.client);
    let client = connections.connect(args.client.vhost.as_str()).await?;
    let saved = save(&client, &connections, dir, &Terminal, &mut Signals::catch()?).await?;
    print_backup_report(args, &saved)?;
    let stopped = saved.stopped.iter().map(|(host, queue)| (host.as_str(), queue.as_str()));
    stopped::check(&client, stopped::INCOMPLETE, &Vec::from_iter(stopped)).await
}

pub async fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let connections = Connections::new(&args.client);
    let mut restore =
        Restore::prepare(args.options(), &connections, args.without_links, args.dry_run).await?;
    print_loss(&restore.loss);
    if !args.dry_run {
        args.consent.require(&restore.loss)?;
        restore.run(&mut Signals::catch()?).await?;
    }
    print_restore_report(args, &restore)
}

/// Asks for the password only once, at the first connection.
struct Connections<'a> {
    args: &'a ClientArgs,
    builder: OnceLock<ClientBuilder>,
}

impl Connections<'_> {
    fn new(args: &ClientArgs) -> Connections<'_> {
        Connections { args, builder: OnceLock::new() }
    }

    fn builder(&self) -> Result<ClientBuilder, Failure> {
        if let Some(builder) = self.builder.get() {
            return Ok(builder.clone());
        }
        let builder = self.args.builder()?;
        Ok(self.builder.get_or_init(|| builder).clone())
    }
}

impl Connector for Connections<'_> {
    fn connect<'a>(&'a self, host: &'a str) -> BoxFuture<'a, Result<Client, Failure>> {
        Box::pin(async move { self.args.connect(self.builder()?.virtual_host(host)).await })
    }
}

fn print_backup_report(args: &BackupArgs, saved: &Saved) -> Result<(), Failure> {
    if args.client.json {
        let mut stopped_queues = Vec::new();
        for (host, queue) in &saved.stopped {
            stopped_queues.push(json!({ "virtual_host": host, "queue": queue }));
        }
        return args.report_json(&json!({
            "file": args.file,
            "virtual_hosts": saved.virtual_hosts,
            "users": saved.users,
            "messages": saved.messages,
            "stopped": stopped_queues,
            "warnings": saved.warnings,
        }));
    }
    args.report(&format!(
        "Wrote {}, {} and {} to {}.",
        counted(saved.virtual_hosts, "virtual host", "virtual hosts"),
        counted(saved.users, "user", "users"),
        counted(saved.messages, "message", "messages"),
        args.destination()
    ))
}

fn print_restore_report(args: &RestoreArgs, restore: &Restore<'_>) -> Result<(), Failure> {
    let messages: u64 = restore.contents().map(Contents::messages).sum();
    let expired: u64 = restore.contents().map(Contents::expired).sum();
    if args.client.json {
        return print_json(&json!({
            "dry_run": args.dry_run, "virtual_hosts": restore.virtual_hosts(),
            "users": restore.users(), "messages": messages, "expire_on_arrival": expired,
            "warnings": restore.warnings, "loss": restore.loss.to_json(),
        }));
    }
    print_line(&format!(
        "{} {}, {} and {}{}",
        if args.dry_run { "would restore" } else { "restored" },
        counted(restore.virtual_hosts(), "virtual host", "virtual hosts"),
        counted(restore.users(), "user", "users"),
        counted(messages, "message", "messages"),
        expiry_note(expired)
    ))
}
