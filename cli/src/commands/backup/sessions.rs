//! `backup --sessions` and `restore --sessions`.

use std::path::Path;

use bellwether_backup::sessions::{Saved, added_line, save};
use bellwether_management::operations::text::size;
use serde_json::json;

use super::{BackupArgs, RestoreArgs};
use crate::commands::table::{print_json, print_line};
use crate::outcome::Failure;

/// Runs `backup --sessions`.
pub async fn backup(args: &BackupArgs, file: &Path) -> Result<(), Failure> {
    let client = args.client.client_in_existing_vhost().await?;
    let length = save(&client, file).await?;
    if args.client.json {
        return args.report_json(&json!({ "file": args.file, "bytes": length }));
    }
    let bytes = size(length);
    let file = args.destination();
    args.report(&format!("Wrote {bytes} of MQTT sessions and retained messages to {file}."))
}

/// Runs `restore --sessions`.
pub async fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let saved = Saved::open(&args.file)?;
    let added = match args.dry_run {
        true => None,
        false => Some(saved.import(&args.client.client().await?).await?),
    };
    match added {
        _ if args.client.json => print_json(&json!({ "dry_run": args.dry_run, "added": added })),
        Some(added) => print_line(&added_line(added)),
        None => print_line(&format!("{} is intact", args.file.display())),
    }
}
