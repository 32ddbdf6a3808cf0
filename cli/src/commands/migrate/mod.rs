//! `bellwether migrate`: moves messages from an AMQP 0-9-1 broker. The work is done by the crate
//! `bellwether-migrate`.

mod report;
mod source_args;
mod streams;

use std::time::Duration;

use bellwether_client::{Client, QueueName};
use bellwether_migrate::{Mapping, Options, PlanError, Progress, plan};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, value_parser};
use indicatif::ProgressBar;
use tokio_util::sync::CancellationToken;
use wildmatch::WildMatch;

use super::ClientArgs;
use super::stream::partitioned;
use super::table::{grouped, print_notice, print_warning};
use crate::outcome::Failure;
use crate::progress::{self, Lines};
use crate::signals::Signals;
use crate::values::DurationArg;
use source_args::SourceArgs;
use streams::{StreamArgs, Tracking};

const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

const UNLISTED_NOTICE: &str = "note: AMQP cannot list queues, so a queue that exists only at the \
    source is neither moved nor named here; compare with `rabbitmqctl list_queues`. Retained \
    messages, and MQTT sessions that were not imported, stay at the source";

const UNCOUNTED_WARNING: &str = "scheduled messages and pending dead letters stay in the source's \
    queues, and are not counted here; check `bellwether queue describe` there before you retire it";

/// Flags of `migrate`.
#[derive(Args, Debug)]
#[command(
    after_help = "A message is acked at the source only after Bellwether has confirmed it, so none \
         is lost. If the command is killed or loses the source, up to --window messages per queue \
         arrive twice. Ctrl-C causes no duplicates. Run the command again to continue.\n\
         The queues must exist: copy RabbitMQ's definitions with `bellwether restore` first.",
    mut_arg("vhost", |vhost| vhost
        .help("Virtual host to move the messages to [default: that of --from]")
        .hide_default_value(true))
)]
pub struct MigrateArgs {
    /// Move only this queue; repeatable [default: every queue that exists on both sides]
    #[arg(long = "queue", value_name = "NAME")]
    queues: Vec<QueueName>,
    /// Like --queue OLD, but move its messages to the queue NEW; repeatable
    #[arg(long, value_names = ["OLD", "NEW"], num_args = 2)]
    rename: Vec<QueueName>,
    /// Leave the queues that match this glob pattern (* matches anything) at the source; repeatable
    #[arg(long, value_name = "PATTERN", conflicts_with_all = ["queues", "rename"])]
    exclude: Vec<String>,
    /// Keep moving new messages until interrupted
    #[arg(long)]
    follow: bool,
    /// Check both sides and count the waiting messages, but move nothing
    #[arg(long)]
    dry_run: bool,
    /// Maximum unacked messages per queue, and so the most duplicates after an interruption
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u16).range(1..=10_000))]
    window: u16,
    /// Maximum queues to move at once, each over its own connection to the source
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = value_parser!(u16).range(1..=256))]
    concurrency: u16,
    /// Give up on a queue that makes no progress for this long
    #[arg(long, value_name = "TIME", default_value = "5m", conflicts_with = "follow")]
    stall_timeout: DurationArg,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    streams: StreamArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Checks the queues, moves their messages and prints a summary.
pub async fn run(mut args: MigrateArgs, matches: &ArgMatches) -> Result<(), Failure> {
    let options = args.options()?;
    let (source, source_host) = args.source.open()?;
    let own = matches.subcommand_matches("migrate");
    if own.and_then(|own| own.value_source("vhost")) == Some(ValueSource::DefaultValue) {
        args.client.vhost = source_host;
    }
    let client = args.client.client_of_imported_user().await?;
    let mut signals = Signals::catch()?;
    signals.interruptible(args.expand_partitions(&client)).await?;
    let mappings = args.mappings();
    let excluded: Vec<WildMatch> = args.exclude.iter().map(|text| WildMatch::new(text)).collect();
    let is_excluded = |name: &QueueName| excluded.iter().any(|one| one.matches(name.as_str()));
    let streams = args.streams.options();
    let planning =
        async { plan(&source, &client, &mappings, is_excluded, &streams).await.map_err(refusal) };
    let plan = signals.interruptible(planning).await?;
    for (text, pattern) in args.exclude.iter().zip(&excluded) {
        if !plan.skipped.iter().any(|(name, _)| pattern.matches(name.as_str())) {
            let why = format!("nothing was moved: --exclude {text} matches no queue in Bellwether");
            return Err(Failure::NotDone(why));
        }
    }
    if mappings.is_empty() {
        print_notice(UNLISTED_NOTICE);
    }
    if plan.is_from_bellwether {
        print_warning(UNCOUNTED_WARNING);
    }
    report::warn_about_consumers(&plan);
    let stays_behind = args.streams.stays_behind(&plan);
    if args.dry_run {
        return report::print_plan(&plan, &stays_behind, args.client.json);
    }
    let bar = progress::bar(&progress::multi_bar(), "moved", Some(0));
    let beside = bar.clone();
    let progress = Progress::new(&plan, move |text| beside.suspend(|| print_warning(text)));
    let stop = CancellationToken::new();
    tokio::select! {
        () = bellwether_migrate::run((&source, &client), &plan, options, &progress, &stop) => {}
        () = stop_on_signal(&mut signals, &stop, args.client.timeout.0, &bar) => {}
        () = show_progress(&progress, &bar) => {}
    }
    bar.finish_and_clear();
    let queues = progress.queues();
    report::print_summary((&plan, &stays_behind), &queues, options.window, args.client.json)?;
    report::outcome(&queues, options.follow)?;
    if Tracking::all(&plan, &queues).iter().all(Tracking::is_finished) {
        return Ok(());
    }
    let why = "the messages were moved, but not every stored offset and publishing id; the \
               summary says why";
    Err(Failure::NotDone(why.to_owned()))
}

impl MigrateArgs {
    fn options(&self) -> Result<Options, Failure> {
        if self.stall_timeout.0 < Duration::from_secs(1) {
            return Err(Failure::usage("--stall-timeout must be at least 1s"));
        }
        Ok(Options {
            follow: self.follow,
            window: self.window,
            concurrency: self.concurrency.into(),
            stall_timeout: self.stall_timeout.0,
        })
    }

    /// Replaces the name of each partitioned stream with those of its partitions.
    async fn expand_partitions(&mut self, client: &Client) -> Result<(), Failure> {
        for name in std::mem::take(&mut self.queues) {
            self.queues.extend(partitioned::expand(client, &name).await?);
        }
        for pattern in std::mem::take(&mut self.exclude) {
            match partitioned::partitions(client, &pattern).await? {
                Some(names) => self.exclude.extend(names.iter().map(ToString::to_string)),
                None => self.exclude.push(pattern),
            }
        }
        Ok(())
    }

    fn mappings(&self) -> Vec<Mapping> {
        let renamed = self.rename.as_chunks().0.iter().map(|[old, new]| (old, new));
        let is_renamed = |name: &QueueName| renamed.clone().any(|(old, _)| old == name);
        let kept = self.queues.iter().filter(|name| !is_renamed(name)).map(|name| (name, name));
        let pairs = kept.chain(renamed.clone());
        pairs.map(|(old, new)| Mapping { source: old.clone(), target: new.clone() }).collect()
    }
}

fn refusal(error: PlanError) -> Failure {
    match error {
        PlanError::Repeated(_) | PlanError::Loop(_) => Failure::usage(error),
        PlanError::Refused(_) => Failure::NotDone(format!("nothing was moved:\n{error}")),
        PlanError::NoQueues(_)
        | PlanError::Streams(_)
        | PlanError::Source(_)
        | PlanError::Query(_)
        | PlanError::Sessions(_)
        | PlanError::Producer(_) => Failure::NotDone(format!("nothing was moved: {error}")),
    }
}

/// Asks the migration to stop at the first signal. Returns at the second, or after `grace`.
async fn stop_on_signal(
    signals: &mut Signals,
    stop: &CancellationToken,
    grace: Duration,
    bar: &ProgressBar,
) {
    signals.next().await;
    stop.cancel();
    bar.suspend(|| print_notice("Finishing the messages in flight; interrupt again to quit now."));
    tokio::select! {
        () = signals.next() => {}
        () = tokio::time::sleep(grace) => {}
    }
}

/// Never returns.
async fn show_progress(progress: &Progress, bar: &ProgressBar) {
    let mut lines = Lines::start();
    loop {
        let report::Totals { moved, waiting, .. } = report::Totals::of(&progress.queues());
        bar.set_length(moved + waiting);
        bar.set_position(moved);
        lines.print_if_due(bar, || {
            format!("{} moved, {} waiting", grouped(moved), grouped(waiting))
        });
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}
