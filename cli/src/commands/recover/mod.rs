//! `bellwether recover`: unclean leader election for a queue whose in-sync replicas are permanently
//! lost. Previews the data loss, asks for confirmation, and forces a replica to lead. If no replica
//! is whole, it [salvages](salvage) the queue instead.

#[cfg(test)]
mod agreement;
mod all;
pub mod preview;
mod salvage;
mod tails;
#[cfg(test)]
mod tests;

use std::io::{BufRead, IsTerminal as _, Write};

use bellwether_client::admin::Recover;
use bellwether_client::{BrokerId, Client, QueueName, QueueSummary};
use bellwether_shard::names::shell_quote::quote_for_shell;
use clap::Args;
use serde_json::{Value, json};

use self::preview::{Candidate, Preview, given_up, preview, warning};
use super::ClientArgs;
use super::explain::diagnosis::time;
use super::explain::facts::{Facts, gather};
use super::explain::{print_replicas, replica_json};
use super::stream::partitioned;
use super::table::{grouped, print_json, print_line};
use crate::outcome::Failure;

/// Flags of `recover`.
#[derive(Args, Debug)]
pub struct RecoverArgs {
    /// Queue to recover
    #[arg(required_unless_present = "all")]
    queue: Option<QueueName>,
    /// Recover every queue, in all virtual hosts, that has no leader or too few in-sync replicas
    #[arg(long, conflicts_with_all = ["queue", "broker", "clear_taint"])]
    all: bool,
    /// Elect a replica that may lack confirmed messages, or salvage damaged ones. Without this
    /// flag, only preview the data loss
    #[arg(long)]
    force: bool,
    /// Broker whose replica becomes the leader [default: the one that loses the least]
    #[arg(long, value_name = "ID")]
    broker: Option<u32>,
    /// Accept the data loss without a prompt; for scripts
    #[arg(long, requires = "force")]
    yes: bool,
    /// Clear the tainted mark left by an unclean leader election, once the loss has been handled
    #[arg(long, conflicts_with_all = ["force", "broker", "yes"])]
    clear_taint: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `recover`.
pub async fn run(args: RecoverArgs) -> Result<(), Failure> {
    let (Some(queue), false) = (&args.queue, args.all) else { return all::run(&args).await };
    let client = args.client.client().await?;
    let json = args.client.json;
    partitioned::refuse(&client, queue.as_str(), "pass --all, or name one of its partitions")
        .await?;
    if args.clear_taint {
        return clear_taint(&client, queue, json).await;
    }
    let (facts, remedy) = examine(&client, queue, args.broker.map(BrokerId)).await?;
    let preview = match remedy {
        Remedy::Salvage(broker) => return salvage::run(&client, &facts, broker, &args).await,
        Remedy::Election(preview) => preview,
    };
    show(&facts, &preview, &args)?;
    if !args.force {
        return Ok(());
    }
    if let Some(obstacle) = &preview.obstacle {
        return Err(Failure::NotDone(format!("queue {queue} was not recovered: {obstacle}")));
    }
    let chosen = choose(&preview, args.broker.map(BrokerId))?;
    let terminal = std::io::stdin();
    let terminal = terminal.is_terminal().then(|| terminal.lock());
    confirm_with_operator(&facts, chosen, args.yes, terminal, &mut std::io::stderr())?;
    let now = force_election(&client, &facts, chosen).await?;
    if json {
        return print_json(&outcome_json(chosen, &now));
    }
    let outcome = describe_outcome(chosen, &now);
    print_line(&format!("{outcome}. More replicas are created as brokers become available."))
}

/// How a queue can be recovered.
enum Remedy {
    Salvage(BrokerId),
    Election(Preview),
}

async fn examine(
    client: &Client,
    queue: &QueueName,
    chosen: Option<BrokerId>,
) -> Result<(Facts, Remedy), Failure> {
    // Counting the messages of a damaged log would fail.
    let facts = gather(client, queue.as_str(), false).await?;
    if let Some(broker) = chosen.filter(|it| facts.host(*it).is_none() && !facts.is_live(*it)) {
        return Err(Failure::NotDone(format!("broker {broker} has no replica of queue {queue}")));
    }
    if let Some(broker) = salvage::broker_for(&facts, chosen) {
        return Ok((facts, Remedy::Salvage(broker)));
    }
    let mut facts = gather(client, queue.as_str(), true).await?;
    tails::count(client, &mut facts).await;
    let preview = preview(&facts);
    Ok((facts, Remedy::Election(preview)))
}

fn choose(preview: &Preview, broker: Option<BrokerId>) -> Result<&Candidate, Failure> {
    let chosen = match broker {
        None => preview.candidates.first(),
        Some(broker) => preview.candidates.iter().find(|prospect| prospect.broker == broker),
    };
    chosen.ok_or_else(|| {
        let able: Vec<BrokerId> =
            preview.candidates.iter().map(|prospect| prospect.broker).collect();
        Failure::NotDone(format!(
            "that broker has no eligible replica; eligible: {}",
            super::explain::diagnosis::brokers(&able)
        ))
    })
}

/// Requires explicit consent, from a prompt or from `--yes`. The split-brain warning is printed
/// either way, because only the operator can verify that the old ISR is gone.
fn confirm_with_operator(
    facts: &Facts,
    chosen: &Candidate,
    yes: bool,
    terminal: Option<impl BufRead>,
    text: &mut impl Write,
) -> Result<(), Failure> {
    let name = &facts.condition.queue.name;
    let question = format!("Make broker {} the leader of queue {name}?", chosen.broker);
    confirm(warning(facts, chosen.replica.member), &question, yes, terminal, text)
}

pub(super) fn confirm(
    warning: Option<String>,
    question: &str,
    yes: bool,
    terminal: Option<impl BufRead>,
    text: &mut impl Write,
) -> Result<(), Failure> {
    let asked = match (yes, terminal) {
        (true, _) => None,
        (false, Some(terminal)) => Some(terminal),
        (false, None) => {
            let text = "cannot prompt for confirmation without a terminal: pass --yes to accept the \
                 data loss";
            return Err(Failure::Usage(text.to_owned()));
        }
    };
    if let Some(warning) = warning {
        writeln!(text, "\n{warning}")?;
    }
    let Some(mut asked) = asked else { return Ok(()) };
    write!(text, "{question} [y/N] ")?;
    text.flush()?;
    let mut answer = String::new();
    asked.read_line(&mut answer)?;
    if matches!(answer.trim(), "y" | "Y" | "yes") {
        return Ok(());
    }
    Err(Failure::NotDone("nothing was done".to_owned()))
}

/// Records that the operator has handled the data loss.
async fn clear_taint(client: &Client, queue: &QueueName, json: bool) -> Result<(), Failure> {
    let condition = client.queue_condition(queue.as_str()).await?;
    let Some(taint) = condition.taint else {
        return Err(Failure::NotDone(format!(
            "queue {queue} is not tainted: it has had no unclean leader election"
        )));
    };
    if taint.cleared.is_none() {
        client.clear_taint(queue.as_str(), taint.epoch).await?;
    }
    if json {
        return print_json(&json!({
            "queue": queue.as_str(), "epoch": taint.epoch.0, "at_ms": taint.at_ms,
            "lost": taint.lost, "more": taint.more, "cleared": true,
        }));
    }
    let was = format!(
        "Queue {queue} had an unclean leader election at {}, and {} confirmed messages are known \
         to be lost{}",
        time(taint.at_ms),
        grouped(taint.lost),
        if taint.more { ", possibly more" } else { "" },
    );
    match &taint.cleared {
        Some(cleared) => print_line(&format!(
            "{was}. The taint was already cleared by {} at {}.",
            cleared.by,
            time(cleared.at_ms)
        )),
        None => print_line(&format!(
            "{was}. The taint is now cleared; `bellwether elections {}` still lists the election.",
            quote_for_shell(queue.as_str())
        )),
    }
}

async fn force_election(
    client: &Client,
    facts: &Facts,
    chosen: &Candidate,
) -> Result<QueueSummary, Failure> {
    let address = facts
        .address(chosen.broker)
        .ok_or_else(|| Failure::NotDone(format!("broker {} is no longer live", chosen.broker)))?;
    let order = Recover {
        queue: facts.condition.queue.name.clone(),
        version: facts.condition.version,
        last_epoch: chosen.replica.last_epoch,
        log_end: chosen.replica.log_end,
        given_up: given_up(facts, chosen.replica.member),
        lost: chosen.lost,
        more: chosen.more,
    };
    Ok(client.recover(&address, order).await?)
}

fn outcome_json(chosen: &Candidate, now: &QueueSummary) -> Value {
    json!({
        "queue": now.name.as_str(), "leader": now.leader.map(|leader| leader.0),
        "epoch": now.epoch.0, "lost": chosen.lost, "more": chosen.more,
    })
}

fn describe_outcome(chosen: &Candidate, now: &QueueSummary) -> String {
    let is_lossy = now.tainted && chosen.more && (chosen.is_short || !chosen.in_sync);
    let cost = if is_lossy {
        format!(
            "{} confirmed messages are known to be lost, possibly more; the queue is marked as \
             tainted",
            grouped(chosen.lost)
        )
    } else if chosen.more {
        "nothing was lost, unless its disk had lost messages".to_owned()
    } else {
        "nothing was lost".to_owned()
    };
    format!("broker {} leads queue {} in epoch {}: {cost}", chosen.broker, now.name, now.epoch)
}

fn show(facts: &Facts, preview: &Preview, args: &RecoverArgs) -> Result<(), Failure> {
    if args.client.json {
        // A forced election prints its outcome as the only document.
        return if args.force { Ok(()) } else { print_json(&as_json(facts, preview)) };
    }
    print_line(&format!("Data loss preview for queue {}:", facts.condition.queue.name))?;
    for prospect in &preview.candidates {
        print_line(&format!("  - {}", prospect.description(facts)))?;
    }
    if preview.candidates.is_empty() {
        print_line("  - everything: no live broker has an eligible replica.")?;
    }
    match &preview.obstacle {
        Some(obstacle) => print_line(&format!("\nCannot recover now: {obstacle}."))?,
        None if args.force => {}
        None => print_line(
            "\n\
             Nothing was changed. Pass --force to elect the first candidate, and --broker to \
             choose another.",
        )?,
    }
    print_line("")?;
    print_replicas(facts)
}

fn as_json(facts: &Facts, preview: &Preview) -> Value {
    let prospects = preview.candidates.iter().map(|prospect| {
        json!({
            "broker": prospect.broker.0,
            "in_sync": prospect.in_sync,
            "lost": prospect.lost,
            "more": prospect.more,
            "exact": prospect.exact,
            "log_end": prospect.replica.log_end.0,
            "messages": prospect.replica.enqueued,
            "last_message_ms": prospect.replica.last_message_ms,
            "words": prospect.description(facts),
        })
    });
    json!({
        "queue": facts.condition.queue.name.as_str(),
        "version": facts.condition.version,
        "obstacle": preview.obstacle,
        "prospects": prospects.collect::<Vec<_>>(),
        "copies": facts.hosts.iter().map(|holder| replica_json(facts, holder)).collect::<Vec<_>>(),
    })
}
