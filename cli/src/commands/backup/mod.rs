//! `bellwether backup` and `bellwether restore`, for definitions, messages, sessions or a whole cluster.

pub mod at_start;
mod cluster;
pub mod data;
pub mod definitions;
mod own_permissions;
mod rabbitmq;
mod sessions;
mod stopped;
mod users;

use std::path::PathBuf;

use clap::Args;
use wildmatch::WildMatch;

use super::ClientArgs;
use super::patterns::warn_if_regex;
use crate::outcome::Failure;

/// Flags of `backup`.
#[derive(Args, Debug)]
pub struct BackupArgs {
    /// File to write, or with --all a directory; must not exist yet
    file: PathBuf,
    /// Back up the whole cluster: every virtual host's definitions, messages and MQTT sessions, and
    /// the users
    #[arg(long, conflicts_with_all = ["data", "users", "queues"])]
    all: bool,
    /// Back up the queued messages instead of the definitions
    #[arg(long)]
    data: bool,
    /// Back up the MQTT sessions and retained messages instead of the definitions
    #[arg(long, conflicts_with_all = ["all", "data", "users", "queues"])]
    sessions: bool,
    /// With --data: back up only queues that match this glob pattern (* matches anything).
    /// Repeatable
    #[arg(long = "queue", value_name = "PATTERN", requires = "data")]
    queues: Vec<String>,
    /// Include the cluster's users, with their permissions and password hashes, in a definitions
    /// backup
    #[arg(long, conflicts_with = "data")]
    users: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Flags of `restore`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// File or directory written by `backup`, or definitions exported from RabbitMQ
    file: PathBuf,
    /// Restore a whole cluster from a directory written by `backup --all`
    #[arg(long, conflicts_with_all = ["data", "users", "queues", "append"])]
    all: bool,
    /// Show what would be restored without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Restore the messages of a data backup
    #[arg(long)]
    data: bool,
    /// Add the MQTT sessions and retained messages of a sessions backup; existing ones stay
    #[arg(long, conflicts_with_all = ["all", "data", "users", "queues", "append", "replace"])]
    sessions: bool,
    /// With --data: restore only queues that match this glob pattern (* matches anything).
    /// Repeatable
    #[arg(long = "queue", value_name = "PATTERN", requires = "data")]
    queues: Vec<String>,
    /// With --data: allow non-empty queues, and append after their existing messages
    #[arg(long, requires = "data")]
    append: bool,
    /// Also restore the users in the backup. Those in RabbitMQ's definitions are always imported
    #[arg(long, conflicts_with = "data")]
    users: bool,
    /// With --users or --all: overwrite users that differ from the backup. With RabbitMQ's
    /// definitions: overwrite users, permissions, policies and virtual hosts that differ
    #[arg(long, conflicts_with = "data")]
    replace: bool,
    /// Leave out shovels and federation upstreams, which start to move messages at once. A later
    /// restore without this flag adds them
    #[arg(long, conflicts_with = "data")]
    without_links: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `backup`.
pub async fn backup(args: BackupArgs) -> Result<(), Failure> {
    warn_about_patterns(&args.queues);
    if args.file.as_os_str() == "-" {
        eprintln!("warning: the backup goes to a file named -, not to standard output");
    }
    match args.data {
        _ if args.all => Box::pin(cluster::backup(&args)).await,
        _ if args.sessions => sessions::backup(&args).await,
        true => data::backup(&args).await,
        false => definitions::backup(args).await,
    }
}

/// Runs `restore`.
pub async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    warn_about_patterns(&args.queues);
    match args.data {
        _ if args.all => Box::pin(cluster::restore(&args)).await,
        _ if args.sessions => sessions::restore(&args).await,
        true => data::restore(&args).await,
        false => definitions::restore(args).await,
    }
}

fn warn_about_patterns(patterns: &[String]) {
    for warning in patterns.iter().filter_map(|pattern| warn_if_regex(pattern)) {
        eprintln!("warning: {warning}");
    }
}

/// Warns that the broker could not check a restore in advance.
fn warn_unchecked() {
    eprintln!(
        "warning: the broker is too old to check a restore in advance, so it may still refuse a part"
    );
}

/// Whether `queue` matches one of `patterns`. An empty list selects every queue.
fn is_selected(patterns: &[String], queue: &str) -> bool {
    patterns.is_empty() || patterns.iter().any(|pattern| WildMatch::new(pattern).matches(queue))
}
