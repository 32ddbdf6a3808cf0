//! `bellwether backup` and `bellwether restore`: their flags and reports. The work is in the
//! `bellwether-backup` crate.

pub mod at_start;
mod cluster;
mod data;
mod definitions;
mod piped;
mod rabbitmq;
mod sessions;
mod terminal;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bellwether_backup::RestoreOptions;
use bellwether_backup::series::Series;
use clap::Args;

use self::piped::{Incoming, Outgoing, is_piped};
use self::terminal::Terminal;
use super::ClientArgs;
use super::patterns::warn_if_regex;
use super::policy_change::Consent;
use super::table::{print_json, print_line, print_notice, print_warning};
use crate::outcome::Failure;
use crate::serve::reconfigure::ChangeableSettings;
use crate::signals::Signals;

/// Flags of `backup`.
#[derive(Args, Debug)]
pub struct BackupArgs {
    /// File to write, or with --all a directory; must not exist yet. Use - for standard output,
    /// where --all writes a tar archive
    file: PathBuf,
    /// Back up the whole cluster: every virtual host's definitions, messages and MQTT sessions, and
    /// the users
    #[arg(long, conflicts_with_all = ["data", "users", "queues"])]
    all: bool,
    /// With --all: add a backup named after the time to the directory, link `latest` to it, and
    /// delete all but the newest N
    #[arg(long, value_name = "N", requires = "all", conflicts_with_all = ["data", "sessions", "users", "queues"])]
    keep: Option<NonZeroUsize>,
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

impl BackupArgs {
    /// Prints a line of the report. A piped backup needs standard output for itself.
    fn report(&self, line: &str) -> Result<(), Failure> {
        if !is_piped(&self.file) {
            return print_line(line);
        }
        print_notice(line);
        Ok(())
    }

    fn report_json(&self, report: &serde_json::Value) -> Result<(), Failure> {
        if !is_piped(&self.file) {
            return print_json(report);
        }
        eprintln!("{}", crate::escape::escaped_json(report));
        Ok(())
    }

    /// The destination, as the report names it.
    fn destination(&self) -> String {
        match is_piped(&self.file) {
            true => "standard output".to_owned(),
            false => self.file.display().to_string(),
        }
    }
}

/// Flags of `restore`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// File or directory written by `backup`, or definitions exported from RabbitMQ. Use - for
    /// standard input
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
    /// Leave out shovels and federation upstreams. A later restore without this flag adds them
    #[arg(long, conflicts_with = "data")]
    without_links: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    client: ClientArgs,
}

impl RestoreArgs {
    fn options(&self) -> RestoreOptions<'_> {
        RestoreOptions {
            path: &self.file,
            user: self.client.login.user.as_ref(),
            replace: self.replace,
            append: self.append,
            timeout: self.client.timeout.0,
            setting_rules: &ChangeableSettings,
            console: &Terminal,
        }
    }
}

/// Runs `backup`.
pub async fn backup(args: BackupArgs) -> Result<(), Failure> {
    warn_about_patterns(&args.queues);
    note_ignored_vhost(args.all, &args.client);
    match (args.keep, is_piped(&args.file)) {
        (None, false) => write(&args, &args.file).await,
        (None, true) => write_to_standard_output(&args).await,
        (Some(keep), false) => add_to_series(&args, keep).await,
        (Some(_), true) => Err(Failure::usage("--keep needs a directory, not standard output")),
    }
}

/// Runs `restore`.
pub async fn restore(mut args: RestoreArgs) -> Result<(), Failure> {
    warn_about_patterns(&args.queues);
    note_ignored_vhost(args.all, &args.client);
    if !is_piped(&args.file) {
        // A scheduled backup may move the link `latest` during the restore.
        if args.all && args.file.is_symlink() {
            args.file = args.file.canonicalize().unwrap_or(args.file);
        }
        return read(args).await;
    }
    let login = &args.client.login;
    if login.password_file.iter().chain(&login.token_file).any(|file| is_piped(file)) {
        return Err(Failure::usage(
            "standard input holds the backup, so the password or token needs a file or a variable",
        ));
    }
    let mut signals = Signals::catch()?;
    let incoming = Incoming::receive(args.all, &mut signals).await?;
    args.file = incoming.path();
    // The other kinds handle signals themselves.
    if args.sessions { signals.interruptible(read(args)).await } else { read(args).await }
}

/// Writes the backup to `file`. The report names the destination in `args`.
async fn write(args: &BackupArgs, file: &Path) -> Result<(), Failure> {
    match args.data {
        _ if args.all => Box::pin(cluster::backup(args, file)).await,
        _ if args.sessions => Box::pin(sessions::backup(args, file)).await,
        true => Box::pin(data::backup(args, file)).await,
        false => Box::pin(definitions::backup(args, file)).await,
    }
}

async fn write_to_standard_output(args: &BackupArgs) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let outgoing = Outgoing::new()?;
    let file = outgoing.path();
    // A backup of messages handles signals itself, to end its pauses.
    let written = match args.all || args.data {
        true => write(args, &file).await,
        false => signals.interruptible(write(args, &file)).await,
    };
    // A backup that lacks a stopped queue is still sent.
    outgoing.send(&mut signals).await?;
    written
}

async fn add_to_series(args: &BackupArgs, keep: NonZeroUsize) -> Result<(), Failure> {
    let failed =
        |error: std::io::Error| Failure::NotDone(format!("{}: {error}", args.file.display()));
    let series = Series::open(&args.file, SystemTime::now()).map_err(failed)?;
    let written = write(args, &series.incomplete_path()).await;
    let path = series.complete_path();
    if let Some(warning) = series.finish(written.is_ok(), keep).map_err(failed)? {
        print_warning(&warning);
    }
    written?;
    print_notice(&format!("The latest backup is {}.", path.display()));
    Ok(())
}

async fn read(args: RestoreArgs) -> Result<(), Failure> {
    match args.data {
        _ if args.all => Box::pin(cluster::restore(&args)).await,
        _ if args.sessions => Box::pin(sessions::restore(&args)).await,
        true => Box::pin(data::restore(&args)).await,
        false => Box::pin(definitions::restore(args)).await,
    }
}

fn note_ignored_vhost(is_of_cluster: bool, client: &ClientArgs) {
    if is_of_cluster && client.vhost.as_str() != "/" {
        print_notice(&format!("note: --all covers every virtual host, not only {}", client.vhost));
    }
}

fn warn_about_patterns(patterns: &[String]) {
    for warning in patterns.iter().filter_map(|pattern| warn_if_regex(pattern)) {
        eprintln!("warning: {warning}");
    }
}
