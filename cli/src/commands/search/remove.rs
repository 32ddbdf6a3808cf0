//! `bellwether queue remove`, and the preview that it shares with `queue move`.

use std::path::PathBuf;

use bellwether_client::{Client, QueueName};
use bellwether_management::operations::message_state;
use bellwether_management::operations::removal::remove_each;
use clap::Args;
use serde_json::json;

use super::export_file::ExportWriter;
use super::filter::FilterArgs;
use super::scan::Scan;
use crate::commands::browse::{add_row, message_table};
use crate::commands::table::{
    counted, grouped, print_json, print_line, print_table, print_warning,
};
use crate::outcome::Failure;

/// The matches that a preview lists. It counts the others.
const LISTED_MAX: usize = 20;

/// Flags of `queue remove`.
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Queue name
    name: QueueName,
    #[command(flatten)]
    filter: FilterArgs,
    /// Maximum number of messages to remove, oldest first
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Save the removed messages in this new file. Each is on disk before it is removed
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Remove the messages. Without this flag the command only shows a preview
    #[arg(long)]
    yes: bool,
}

#[derive(Default)]
struct Counts {
    matched: u64,
    /// The matches that were not skipped.
    affected: u64,
}

impl RemoveArgs {
    pub fn check(&self) -> Result<(), Failure> {
        if self.filter != FilterArgs::default() || self.max.is_some() {
            return Ok(());
        }
        Err(Failure::usage(
            "choose messages with --message-id, --header, --key, --body, --offset or --max; \
             `bellwether queue purge` removes all",
        ))
    }
}

/// Reports what was removed, also before a signal or an error.
pub async fn run(client: &Client, args: &RemoveArgs, json: bool) -> Result<(), Failure> {
    let name = &args.name;
    if !args.yes {
        return preview(client, name, &args.filter, args.max, "removed with --yes", json).await;
    }
    let scan = Scan::start(client, name, args.filter.search_to_change(client, name)?).await?;
    let mut file = args.save.as_deref().map(ExportWriter::create).transpose()?;
    let mut counts = Counts::default();
    let ended = remove(client, args, scan, &mut file, &mut counts).await;
    // The file must be right even if the output is closed.
    let finished = file.map_or(Ok(()), ExportWriter::finish);
    if json {
        let (removed, skipped) = (counts.affected, counts.skipped());
        print_json(&json!({ "queue": name.as_str(), "removed": removed, "skipped": skipped }))?;
    } else if ended.is_ok() || counts.matched > 0 {
        let messages = counted(counts.affected, "message was", "messages were");
        print_line(&format!("{messages} removed from queue {name}{}", counts.skipped_note()))?;
    }
    finished.and(ended)
}

/// Shows the first matches, and how many of all would be affected. `action` follows "would be".
pub async fn preview(
    client: &Client,
    name: &QueueName,
    filter: &FilterArgs,
    max: Option<u64>,
    action: &str,
    json: bool,
) -> Result<(), Failure> {
    let mut scan = Scan::start(client, name, filter.search_to_change(client, name)?).await?;
    let mut rows = message_table();
    let mut listed = Vec::new();
    let mut counts = Counts::default();
    while let Some(mut page) = scan.next_page(counts.left(max)).await? {
        counts.affected += client.count_removable(name, page.basis, &page.offsets()).await?;
        counts.matched += page.matches.len() as u64;
        page.matches.truncate(LISTED_MAX - listed.len());
        message_state::identify_holders(client, name.as_str(), &mut page.matches).await;
        for message in &page.matches {
            add_row(&mut rows, message);
            listed.push(message.offset());
        }
    }
    let basis = scan.search.basis().map(|basis| basis.to_string());
    drop(scan);
    if json {
        return print_json(&json!({
            "queue": name.as_str(), "dry_run": true, "matched": counts.matched,
            "skipped": counts.skipped(), "first_offsets": listed, "basis": basis,
        }));
    }
    if !listed.is_empty() {
        print_table(&rows)?;
        match counts.matched - listed.len() as u64 {
            0 => print_line("")?,
            more => print_line(&format!("and {} more\n", grouped(more)))?,
        }
    }
    let messages = counted(counts.affected, "message", "messages");
    print_line(&format!("{messages} of queue {name} would be {action}{}", counts.skipped_note()))
}

/// A signal takes effect between two pages, so that every outcome is known (guarantee G11).
async fn remove(
    client: &Client,
    args: &RemoveArgs,
    mut scan: Scan,
    file: &mut Option<ExportWriter>,
    counts: &mut Counts,
) -> Result<(), Failure> {
    while let Some(page) = scan.next_page(counts.left(args.max)).await? {
        let (name, offsets) = (&args.name, page.offsets());
        let Some(file) = file.as_mut().filter(|_| !offsets.is_empty()) else {
            counts.affected += client.remove_messages(name, page.basis, &offsets).await?;
            counts.matched += offsets.len() as u64;
            continue;
        };
        let first_line = file.messages();
        file.append(name, &page.matches)?;
        file.sync()?;
        let removal = remove_each(client, name.as_str(), page.basis, &offsets).await;
        let lines = (first_line..).zip(&offsets);
        let kept = lines.filter(|(_, offset)| removal.kept.binary_search(offset).is_ok());
        file.withdraw(kept.map(|(line, _)| line));
        counts.affected += removal.removed.len() as u64;
        if let Some(error) = removal.error {
            counts.matched += removal.removed.len() as u64;
            let is_known =
                |offset| removal.removed.contains(offset) || removal.kept.contains(offset);
            let unknown: Vec<&u64> = offsets.iter().filter(|offset| !is_known(offset)).collect();
            if let (Some(first), Some(last)) = (unknown.first(), unknown.last()) {
                print_warning(&format!(
                    "the file also has {} that may still be queued, from offset {first} to {last}; \
                     look for them with `bellwether queue browse` before you publish the file",
                    counted(unknown.len() as u64, "message", "messages")
                ));
            }
            return Err(error.into());
        }
        counts.matched += offsets.len() as u64;
    }
    Ok(())
}

impl Counts {
    fn left(&self, max: Option<u64>) -> u64 {
        max.unwrap_or(u64::MAX).saturating_sub(self.affected)
    }

    fn skipped(&self) -> u64 {
        self.matched.saturating_sub(self.affected)
    }

    fn skipped_note(&self) -> String {
        match self.skipped() {
            0 => String::new(),
            skipped => format!(
                "; {} held by a consumer or already gone. After `bellwether queue pause`, a \
                 requeued message stays ready",
                counted(skipped, "other match is", "other matches are")
            ),
        }
    }
}
