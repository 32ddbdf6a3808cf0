//! `bellwether queue search`, and the commands that act on its matches.

pub mod export;
pub mod export_file;
pub mod failures;
mod filter;
pub mod remove;
mod scan;

use bellwether_client::admin::SearchPage;
use bellwether_client::{Client, QueueName};
use bellwether_management::operations::message_state;
use clap::Args;

use super::browse::{add_row, as_json, message_table};
use super::output::Output;
use super::stream::partitioned::partitions;
use super::table::{counted, grouped, print_line, print_notice, print_table};
use crate::outcome::Failure;
pub use filter::FilterArgs;
use scan::Scan;

/// Flags of `queue search`.
#[derive(Args, Debug)]
pub struct SearchArgs {
    /// Queue or stream name
    name: QueueName,
    #[command(flatten)]
    filter: FilterArgs,
    /// Offset to start from
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    from: u64,
    /// Offset to stop before [default: the end of the queue when the search starts]
    #[arg(long, value_name = "OFFSET")]
    until: Option<u64>,
    /// Stop after this many matches, at most 100000
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    limit: u64,
}

/// Prints the matches, also those that were found before a signal or an error. Each partition of a
/// partitioned stream gets a report of its own.
pub async fn run(client: &Client, args: &SearchArgs, json: bool) -> Result<(), Failure> {
    let Some(partitions) = partitions(client, args.name.as_str()).await? else {
        return search_one(client, (&args.name, args.limit), args, json).await.map(drop);
    };
    args.filter.check_for_partitions(args.from > 0 || args.until.is_some())?;
    let mut left = args.limit;
    for partition in &partitions {
        if left == 0 {
            print_notice(&format!(
                "the search stopped before partition {partition}; raise --limit"
            ));
            break;
        }
        if !json {
            print_line(&format!("partition {partition}:"))?;
        }
        left -= search_one(client, (partition, left), args, json).await?;
    }
    Ok(())
}

/// Returns the number of matches.
async fn search_one(
    client: &Client,
    (name, limit): (&QueueName, u64),
    args: &SearchArgs,
    json: bool,
) -> Result<u64, Failure> {
    let search = args.filter.search_to_read(client, name)?;
    let search = search.between(args.from, args.until.unwrap_or(u64::MAX));
    let mut scan = Scan::start(client, name, search).await?;
    let mut rows = message_table();
    let mut found = 0;
    let ended = loop {
        let mut page = match scan.next_page(limit - found).await {
            Ok(Some(page)) => page,
            Err(failure) if scan.scanned == 0 => return Err(failure),
            other => break other.map(drop),
        };
        found += page.matches.len() as u64;
        message_state::identify_holders(client, name.as_str(), &mut page.matches).await;
        match json {
            true => write_json(name, &page)?,
            false => page.matches.iter().for_each(|message| add_row(&mut rows, message)),
        }
    };
    let scanned = counted(scan.scanned, "message", "messages");
    let (basis, remaining) = (scan.search.basis(), scan.search.remaining());
    drop(scan);
    match basis {
        _ if json => {}
        Some(basis) if found > 0 => {
            print_table(&rows)?;
            print_line(&format!(
                "\n{} of {scanned} matched; choose with --offset N --basis {basis}",
                grouped(found)
            ))?;
        }
        _ => print_line(&format!("no match among {scanned}"))?,
    }
    if let Some(remaining) = remaining {
        print_notice(&format!(
            "the search stopped early; continue with --from {}",
            remaining.start
        ));
    }
    ended.map(|()| found)
}

fn write_json(queue: &QueueName, page: &SearchPage) -> Result<(), Failure> {
    let mut out = Output::lock();
    for message in &page.matches {
        let mut value = as_json(queue, message);
        value["basis"] = page.basis.to_string().into();
        value["message_id"] = message.properties().ok().and_then(|all| all.message_id).into();
        out.json(&value)?;
    }
    out.finish()
}
