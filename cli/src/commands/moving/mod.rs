//! `bellwether queue move` and `queue redrive`: move messages to another queue, or dead letters
//! back to their original queues. Without a destination queue, `queue move` is in `placement`.

mod terminal;

use std::collections::BTreeMap;

use bellwether_client::admin::BrowsedMessage;
use bellwether_client::{Client, Headers, QueueName};
use bellwether_management::operations::kept;
use bellwether_management::operations::moving::{
    ARRIVAL_TIMEOUT, Chosen, Death, KeptChoice, POLL_INTERVAL, REASONS, Tally, Terms, Transfer,
    in_transit,
};
use bellwether_shard::names::shell_quote::quote_for_shell;
use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use super::outage;
use super::placement::{self, PlacementArgs};
use super::queue::for_each_partition;
use super::search::{FilterArgs, remove};
use super::stream::partitioned::{self, NAME_A_PARTITION};
use super::table::{counted, grouped, print_json, print_line, print_notice};
use crate::outcome::Failure;
use crate::signals::Signals;
use terminal::Terminal;

/// Message selection and rate limit flags.
#[derive(Args, Debug, Default, PartialEq, Eq)]
struct MoveOptions {
    /// Maximum number of messages to move
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Maximum number of messages to move per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Go on when a destination is at its length limit, so that it drops its oldest messages
    #[arg(long)]
    displace: bool,
    #[command(flatten)]
    filter: FilterArgs,
}

impl MoveOptions {
    fn terms(&self, has_one_destination: bool) -> Terms {
        Terms { max: self.max, displace: self.displace, has_one_destination }
    }
}

/// Flags of `queue move`.
#[derive(Args, Debug)]
#[command(after_help = format!("With TO: {MOVE_AFTER_HELP}\n\n{PLACEMENT_AFTER_HELP}"))]
pub struct MoveArgs {
    /// The queue to move, or to take the messages from
    #[arg(value_name = "QUEUE")]
    from: QueueName,
    /// Destination queue for the messages
    to: Option<QueueName>,
    #[command(flatten, next_help_heading = "Moving messages (with TO)")]
    pace: MoveOptions,
    #[command(flatten, next_help_heading = "Moving the queue between brokers (without TO)")]
    placement: PlacementArgs,
}

impl MoveArgs {
    /// Checks that the arguments belong to exactly one of the command's two forms.
    pub fn check(&self) -> Result<(), Failure> {
        let moves_messages = self.to.is_some() || self.pace != MoveOptions::default();
        if moves_messages && self.placement.concerns_brokers() {
            return Err(Failure::usage(
                "a destination queue, --max, --rate, --displace and filters move messages, and \
                 cannot be used with --leader, --brokers, --replicas, --pin, --unpin or --no-wait, which move \
                 the queue between brokers",
            ));
        }
        if self.to.is_none() && self.placement.change().is_empty() {
            return Err(Failure::usage(
                "name a destination queue to move messages, or pass --leader, --brokers, \
                 --replicas, --pin or --unpin to move the queue between brokers",
            ));
        }
        Ok(())
    }
}

/// Flags of `queue redrive`.
#[derive(Args, Debug)]
#[command(after_help = MOVE_AFTER_HELP)]
pub struct RedriveArgs {
    /// Dead-letter queue to take the messages from. Without a filter, the queue also gets back the
    /// messages that it keeps, unless it is another queue's dead-letter queue
    #[arg(value_name = "QUEUE")]
    source: QueueName,
    /// Redrive only messages dead-lettered for this reason
    #[arg(long, value_name = "REASON", value_parser = REASONS)]
    reason: Option<String>,
    /// Redrive only messages dead-lettered from this queue. The source's own name selects its kept
    /// messages
    #[arg(long, value_name = "QUEUE")]
    died_in: Option<QueueName>,
    /// Send each message to the queue that first dead-lettered it, instead of the most recent one
    #[arg(long)]
    first: bool,
    #[command(flatten)]
    pace: MoveOptions,
}

const MOVE_AFTER_HELP: &str = "Moves the messages that are ready when the command starts, oldest first. Unacknowledged \
     messages stay.\n\
     A destination with a length limit gets only the messages that fit. The rest stay, and the \
     command fails.\n\
     Each message arrives exactly once, even if brokers or this command are killed. If \
     interrupted, the command leaves the rest in place; run it again to continue.";

const PLACEMENT_AFTER_HELP: &str = "Without TO: Moves the queue's replicas or leadership while it \
    keeps serving, and waits until they have arrived. If interrupted, the move continues. Needs \
    the administrator tag.";

/// Runs `queue move`.
pub async fn run_move(client: &Client, args: &MoveArgs, json: bool) -> Result<(), Failure> {
    let Some(destination) = &args.to else {
        let place =
            async |one: QueueName| placement::run(client, &one, &args.placement, json).await;
        return Box::pin(for_each_partition(client, &args.from, json, place)).await;
    };
    partitioned::refuse(client, destination.as_str(), NAME_A_PARTITION).await?;
    if args.from == *destination {
        return Err(Failure::Usage(format!(
            "{} is both the source and the destination; name two different queues",
            args.from
        )));
    }
    let to = |_: &Headers| Some(destination.clone());
    // Fail early if the destination is missing, before browsing a possibly large queue.
    client.describe(destination).await?;
    if args.placement.change().dry_run {
        let MoveOptions { filter, max, .. } = &args.pace;
        let action = format!("moved to {destination}, unless still scheduled");
        return Box::pin(remove::preview(client, &args.from, filter, *max, &action, json)).await;
    }
    let terms = args.pace.terms(true);
    move_messages(client, &args.from, &args.pace, terms, KeptChoice::Leave, json, to).await
}

/// Runs `queue redrive`.
pub async fn run_redrive(client: &Client, args: &RedriveArgs, json: bool) -> Result<(), Failure> {
    if let Some(origin) = &args.died_in {
        // A misspelled queue must not look like one without dead letters.
        client.queue_condition(origin).await?;
    }
    let to = |headers: &Headers| {
        let death = Death::of(headers, args.first)?;
        let is_wanted = args.reason.as_ref().is_none_or(|reason| *reason == death.reason)
            && args.died_in.as_ref().is_none_or(|queue| *queue == death.queue);
        (is_wanted && death.queue != args.source).then_some(death.queue)
    };
    // Kept messages cannot be browsed, so no filter could tell them apart.
    let is_filtered = args.reason.is_some() || args.pace.filter != FilterArgs::default();
    let kept = match &args.died_in {
        _ if is_filtered => KeptChoice::Leave,
        None => KeptChoice::ReturnUnlessGivenUp,
        Some(queue) if *queue == args.source => KeptChoice::Return,
        Some(_) => KeptChoice::Leave,
    };
    let terms = args.pace.terms(args.died_in.as_ref().is_some_and(|queue| *queue != args.source));
    move_messages(client, &args.source, &args.pace, terms, kept, json, to).await
}

async fn move_messages(
    client: &Client,
    from: &QueueName,
    pace: &MoveOptions,
    terms: Terms,
    kept: KeptChoice,
    json: bool,
    to: impl Fn(&Headers) -> Option<QueueName>,
) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let mover = outage::attach(client, from, client.consumer(from.as_str()).mover());
    let mover = signals.interruptible(mover).await?;
    let mut transfer = Transfer::new(client, from, mover, terms, Terminal::new(signals, pace.rate));
    let mut done = scan(client, &mut transfer, from, &pace.filter, to).await;
    if done.is_ok() {
        done = transfer.finish(kept).await;
    }
    let Transfer { mover, supervisor, tally, .. } = transfer;
    let Terminal { mut signals, bar, .. } = supervisor;
    bar.finish_and_clear();
    mover.close().await;
    let reported = print_report(from, &tally, json);
    done?;
    reported?;
    if !tally.moved.is_empty() {
        tokio::select! {
            waited = wait_for_arrival(client, from) => waited?,
            // The move is already committed, so an interrupted wait is not a failure.
            () = signals.next() => (),
        }
    }
    if tally.unknown > 0 {
        return Err(Failure::Unknown(format!(
            "the leader of queue {from} was lost before it confirmed the move of {}; each has \
             either been moved once or gone to another consumer",
            counted(tally.unknown, "message", "messages")
        )));
    }
    if tally.missing.is_empty() {
        Ok(())
    } else {
        Err(missing_destination_error(from, &tally.missing))
    }
}

/// Moves messages oldest first, until the queue is exhausted, `--max` is reached or a signal
/// arrives.
async fn scan(
    client: &Client,
    transfer: &mut Transfer<'_, Terminal>,
    from: &QueueName,
    filter: &FilterArgs,
    to: impl Fn(&Headers) -> Option<QueueName>,
) -> Result<(), Failure> {
    let with_destination = |message: &BrowsedMessage| {
        Some(Chosen::new(message, to(&message.headers().unwrap_or_default())?))
    };
    let mut search = filter.search_to_change(client, from)?;
    while !transfer.has_reached_max() {
        let page = async { Ok(search.next_page(u64::MAX).await?) };
        let Some(page) = transfer.supervisor.signals.interruptible(page).await? else { break };
        transfer.mover.set_basis(page.basis);
        transfer.move_chosen(page.matches.iter().filter_map(with_destination).collect()).await?;
    }
    Ok(())
}

/// The error for messages whose destination queue no longer exists.
fn missing_destination_error(from: &QueueName, missing: &BTreeMap<QueueName, u64>) -> Failure {
    let messages = missing.values().sum();
    let queues: Vec<_> = missing
        .iter()
        .map(|(queue, messages)| format!("{queue} ({})", grouped(*messages)))
        .collect();
    Failure::NotDone(format!(
        "{} in queue {from} because the destination no longer exists: {}. Declare it again, or \
         move them elsewhere with `bellwether queue move {} DESTINATION`",
        counted(messages, "message remains", "messages remain"),
        queues.join(", "),
        quote_for_shell(from.as_str())
    ))
}

fn print_report(from: &QueueName, tally: &Tally, json: bool) -> Result<(), Failure> {
    let Tally { moved, unknown, kept_left, .. } = tally;
    if *kept_left > 0 {
        print_notice(&format!(
            "{} in place, because {from} is a dead-letter queue and its consumers have given up on \
             what it keeps. `{}` returns the kept messages to it",
            counted(*kept_left, "kept message stays", "kept messages stay"),
            kept::explicit_redrive(from)
        ));
    }
    if json {
        let to: serde_json::Map<_, _> =
            moved.iter().map(|(queue, messages)| (queue.to_string(), json!(messages))).collect();
        return print_json(&json!({ "queue": from.as_str(), "moved": to, "unknown": unknown }));
    }
    if moved.is_empty() && *unknown == 0 {
        return print_line(&format!("nothing was moved from queue {from}"));
    }
    for (queue, messages) in moved {
        let text = if *messages == 1 { "message was" } else { "messages were" };
        let messages = grouped(*messages);
        print_line(&match queue == from {
            true => format!("{messages} kept {text} returned to queue {from}"),
            false => format!("{messages} {text} moved from queue {from} to {queue}"),
        })?;
    }
    if *unknown > 0 {
        let messages = counted(*unknown, "message", "messages");
        print_line(&format!("it is unknown whether {messages} in queue {from} moved"))?;
    }
    Ok(())
}

/// Waits for the moved messages to arrive. Arrival is guaranteed, but the user's next command
/// should see them.
async fn wait_for_arrival(client: &Client, from: &QueueName) -> Result<(), Failure> {
    let until = Instant::now() + ARRIVAL_TIMEOUT;
    loop {
        let waiting = in_transit(client, from).await?;
        if waiting == 0 {
            return Ok(());
        }
        if Instant::now() >= until {
            print_notice(&format!(
                "warning: {} still in transit from queue {from} because the destination is not \
                 accepting messages. They are kept and retried until it does; run `bellwether \
                 queue explain {}`, and the same for the destination",
                counted(waiting, "message is", "messages are"),
                quote_for_shell(from.as_str())
            ));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_move_names_its_source() {
        let from = QueueName::new("dead letters").unwrap();
        let missing = BTreeMap::from([(QueueName::new("gone").unwrap(), 1)]);
        let Failure::NotDone(text) = missing_destination_error(&from, &missing) else { panic!() };
        assert!(text.ends_with("`bellwether queue move 'dead letters' DESTINATION`"), "{text}");
    }
}
