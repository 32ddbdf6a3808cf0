//! `backup --data` and `restore --data`.

use std::path::Path;

use bellwether_backup::data::{Contents, QueueEnd, Restore, Saved, SavedQueue, Verdict, save};
use bellwether_backup::{Selection, stopped};
use bellwether_client::QueueName;
use serde_json::{Value, json};

use super::{BackupArgs, RestoreArgs, Terminal};
use crate::commands::table::{counted, grouped, print_json, print_line};
use crate::outcome::Failure;
use crate::signals::Signals;

/// Runs `backup --data`.
pub async fn backup(args: &BackupArgs, file: &Path) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let client = signals.interruptible(args.client.client()).await?;
    let selection = signals.interruptible(Selection::new(&client, &args.queues)).await?;
    let saved = save(&client, file, &selection, &Terminal, &mut signals).await?;
    let host = &args.client.vhost;
    let stopped = Vec::from_iter(saved.stopped.iter().map(|name| (host.as_str(), name.as_str())));
    match saved.left_out.join(", ") {
        _ if !saved.kept.is_empty() => {
            print_backup_report(args, &saved)?;
            stopped::check(&client, stopped::INCOMPLETE, &stopped).await
        }
        _ if !stopped.is_empty() => stopped::check(&client, "nothing was written", &stopped).await,
        names if !names.is_empty() => Err(Failure::NotDone(format!(
            "nothing was written: all selected queues were deleted during the backup ({names})"
        ))),
        _ if args.queues.is_empty() => {
            Err(Failure::Usage(format!("there are no queues in virtual host {host}")))
        }
        _ => Err(Failure::Usage(format!("no queue in virtual host {host} matches --queue"))),
    }
}

/// Runs `restore --data`.
pub async fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let host = args.client.vhost.as_str();
    let mut signals = Signals::catch()?;
    // Without patterns, a bad file is reported even if no broker answers.
    let mut client = None;
    let mut selection = Selection::default();
    if !args.queues.is_empty() {
        let connected = client.insert(signals.interruptible(args.client.client()).await?);
        selection = signals.interruptible(Selection::new(connected, &args.queues)).await?;
    }
    let read = || Contents::read_selected(&args.file, host, &selection, &Terminal);
    let found = tokio::task::block_in_place(read)?;
    let client = match client {
        Some(client) => client,
        None => signals.interruptible(args.client.client()).await?,
    };
    let prepare = Restore::prepare(args.options(), &client, &found);
    let mut restore = signals.interruptible(prepare).await?;
    if args.dry_run {
        return print_restore_report(args, &restore, &found, &[]);
    }
    restore.run(&mut signals).await?;
    print_restore_report(args, &restore, &found, &restore.finish()?)
}

/// The remark that follows a number of messages, of which `expired` have outlived their TTL.
pub fn expiry_note(expired: u64) -> String {
    match expired {
        0 => String::new(),
        _ => format!(" ({} on arrival)", counted(expired, "expires", "expire")),
    }
}

fn print_backup_report(args: &BackupArgs, saved: &Saved) -> Result<(), Failure> {
    let Saved { kept, left_out, stopped, warnings } = saved;
    if args.client.json {
        let queues: Vec<Value> = kept.iter().map(|(name, end)| as_json(name, end)).collect();
        return args.report_json(&json!({
            "file": args.file, "virtual_host": args.client.vhost.as_str(),
            "messages": saved.messages(), "queues": queues, "left_out": left_out,
            "stopped": stopped, "warnings": warnings,
        }));
    }
    for (name, end) in kept {
        args.report(&format!(
            "queue {name}: {}, {} bytes, sha256 {}",
            counted(end.messages, "message", "messages"),
            grouped(end.bytes),
            end.sha256
        ))?;
    }
    if !left_out.is_empty() {
        args.report(&format!("skipped, deleted during the backup: {}", left_out.join(", ")))?;
    }
    args.report(&format!(
        "{} from {} written to {}. Definitions are not included: back them up separately.",
        counted(saved.messages(), "message", "messages"),
        counted(kept.len() as u64, "queue", "queues"),
        args.destination()
    ))
}

fn as_json(name: &QueueName, end: &QueueEnd) -> Value {
    json!({ "queue": name.as_str(), "messages": end.messages, "bytes": end.bytes, "sha256": end.sha256 })
}

fn print_restore_report(
    args: &RestoreArgs,
    restore: &Restore<'_>,
    found: &Contents,
    unfinished: &[String],
) -> Result<(), Failure> {
    let Restore { verdicts, resumed, .. } = restore;
    let expired = |count: u64| if restore.keeps_state() { count } else { 0 };
    if args.client.json {
        let queue = |(name, saved): (&String, &SavedQueue)| -> Value {
            json!({
                "queue": name, "messages": saved.end.messages, "bytes": saved.end.bytes,
                "sha256": saved.end.sha256, "verified": verdicts.get(name).map(Verdict::name),
                "expire_on_arrival": expired(saved.expired),
            })
        };
        return print_json(&json!({
            "dry_run": args.dry_run, "resumed": resumed, "messages": found.messages(),
            "unfinished": unfinished, "expire_on_arrival": expired(found.expired()),
            "queues": found.queues.iter().map(queue).collect::<Vec<_>>(),
            "warnings": restore.warnings,
        }));
    }
    for (name, saved) in &found.queues {
        let verdict =
            verdicts.get(name).map_or(String::new(), |it| format!(", {}", it.description()));
        let messages = counted(saved.end.messages, "message", "messages");
        print_line(&format!(
            "queue {name}: {messages}{}{verdict}",
            expiry_note(expired(saved.expired))
        ))?;
    }
    let verb = match (args.dry_run, resumed) {
        (true, false) => "would be published",
        (true, true) => {
            "would be published, except those already published by an interrupted restore"
        }
        (false, false) => "published and confirmed",
        (false, true) => "published and confirmed, including those from the interrupted restore",
    };
    print_line(&format!(
        "{} in {} {verb}{}",
        counted(found.messages(), "message", "messages"),
        counted(found.queues.len() as u64, "queue", "queues"),
        expiry_note(expired(found.expired()))
    ))?;
    if unfinished.is_empty() {
        return Ok(());
    }
    print_line(&format!(
        "An interrupted restore of this backup is unfinished for these queues: {}. Restore them \
         too; {}.restoring is kept until then",
        unfinished.join(", "),
        args.file.display()
    ))
}
