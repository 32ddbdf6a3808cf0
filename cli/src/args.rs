//! Command-line parsing: the top-level subcommands, and config file loading for `serve`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::commands::backup::{BackupArgs, RestoreArgs};
use crate::commands::bench::BenchArgs;
use crate::commands::binding::BindingArgs;
use crate::commands::certs::CertsArgs;
use crate::commands::cluster::ClusterArgs;
use crate::commands::consume::ConsumeArgs;
use crate::commands::elections::ElectionsArgs;
use crate::commands::exchange::ExchangeArgs;
use crate::commands::explain_login::ExplainLoginArgs;
use crate::commands::get::GetArgs;
use crate::commands::kubernetes::KubernetesArgs;
use crate::commands::link::LinkArgs;
use crate::commands::migrate::MigrateArgs;
use crate::commands::operator_policy::OperatorPolicyArgs;
use crate::commands::policy::PolicyArgs;
use crate::commands::publish::PublishArgs;
use crate::commands::queue::QueueArgs;
use crate::commands::recover::RecoverArgs;
use crate::commands::request::RequestArgs;
use crate::commands::session::SessionArgs;
use crate::commands::session::retained::RetainedArgs;
use crate::commands::set_aside::SetAsideArgs;
use crate::commands::setup::SetupArgs;
use crate::commands::stats::connections::ConnectionArgs;
use crate::commands::stats::consumers::ConsumerArgs;
use crate::commands::stream::StreamArgs;
use crate::commands::tenant_limits::TenantLimitArgs;
use crate::commands::top::TopArgs;
use crate::commands::user::UserArgs;
use crate::commands::vhost::VhostArgs;
use crate::connect_url;
use crate::local::demo::DemoArgs;
use crate::local::dev::DevArgs;
use crate::manual::{CompletionsArgs, ManArgs};
use crate::outcome::EXIT_CODES;
use crate::serve::ServeArgs;
use crate::serve::disk_defaults;
use crate::serve::layers::{self, FileLayer};
use crate::{help, paths, secrets, warnings};

/// A replicated message broker with automatic leader failover.
#[derive(Parser, Debug)]
#[command(name = "bellwether", version, about, after_help = EXIT_CODES, arg_required_else_help = true)]
pub struct CommandLine {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Kill a leader under load in a local cluster and show that no message is lost
    Demo(DemoArgs),
    /// Run a local development cluster, with or without ZooKeeper
    Dev(DevArgs),
    /// Run a broker
    Serve(Box<ServeArgs>),
    /// Write the certificates and configuration of a secure cluster and its ZooKeeper
    Setup(SetupArgs),
    /// Publish messages
    Publish(PublishArgs),
    /// Consume messages from a queue and write them to standard output
    Consume(ConsumeArgs),
    /// Declare and read streams, and manage their cursors
    Stream(StreamArgs),
    /// Pull up to N messages from a queue and write them to standard output
    Get(GetArgs),
    /// Declare, delete, list, describe and bind exchanges
    Exchange(ExchangeArgs),
    /// Declare, delete, purge, list, inspect and bind queues, and move messages
    Queue(QueueArgs),
    /// List bindings
    Binding(BindingArgs),
    /// List and close client connections
    Connection(ConnectionArgs),
    /// List consumers
    Consumer(ConsumerArgs),
    /// Watch rates, backlog, health, queues and clients live in the terminal
    Top(TopArgs),
    /// Manage policies, which apply options to queues and exchanges by name pattern
    Policy(PolicyArgs),
    /// Manage operator policies, which cap what declarations and policies may set
    OperatorPolicy(OperatorPolicyArgs),
    /// Limit the connections, channels, queues and bytes of a virtual host or a user
    Limit(TenantLimitArgs),
    /// Manage shovels and federation, which move messages between clusters
    Link(Box<LinkArgs>),
    /// List and delete MQTT sessions
    Session(SessionArgs),
    /// List and delete MQTT's retained messages
    Retained(RetainedArgs),
    /// Send a request to a queue and write the reply to standard output
    Request(RequestArgs),
    /// Manage users and permissions
    User(UserArgs),
    /// Show the rights of a token, LDAP or HTTP login, or why it is refused
    ExplainLogin(ExplainLoginArgs),
    /// List, add and delete virtual hosts
    Vhost(VhostArgs),
    /// Show cluster status, drain or retire brokers, and change cluster-wide settings
    Cluster(ClusterArgs),
    /// Back up definitions, with --data messages, or with --all the whole cluster
    Backup(BackupArgs),
    /// Restore what is missing from a backup, or import RabbitMQ's definitions
    Restore(RestoreArgs),
    /// Move waiting messages from RabbitMQ or another AMQP 0-9-1 broker
    Migrate(Box<MigrateArgs>),
    /// List recent leader elections: time, old and new leader, trigger and duration
    Elections(ElectionsArgs),
    /// Preview the data loss of an unclean election or a salvage; --force performs it
    Recover(RecoverArgs),
    /// Handle the messages that replicas saved because their leader lacks them
    SetAside(SetAsideArgs),
    /// Generate TLS certificates for testing and small installations
    Certs(CertsArgs),
    /// Benchmark end-to-end throughput and latency with one producer and one consumer
    Bench(BenchArgs),
    /// Print a shell completion script
    Completions(CompletionsArgs),
    /// Print a man page, or write all man pages to a directory
    Man(ManArgs),
    /// Run a step of the Helm chart in one of its pods
    #[command(hide = true)]
    Kubernetes(KubernetesArgs),
}

/// A parsed command line.
#[derive(Debug)]
pub struct ParsedArgs {
    pub command: Command,
    /// The raw matches, which record the source of each setting.
    pub matches: ArgMatches,
    /// The config file layer, which flags and environment variables override.
    pub file: FileLayer,
    /// The original arguments, kept so that a config reload can parse them again.
    pub arguments: Vec<OsString>,
    /// Warnings about values that are valid but probably not what was meant.
    pub warnings: Vec<String>,
}

/// The definition of the command line, with its complete help.
pub fn definition() -> clap::Command {
    help::complete(CommandLine::command())
}

/// Parses `arguments`. For `serve`, also reads the config file and uses its values as defaults.
pub fn parse_args(arguments: &[OsString]) -> Result<ParsedArgs, clap::Error> {
    parse_args_with_defaults(&BTreeMap::new(), arguments)
}

/// Like `parse_args`, with `beneath` as a layer below the config file. The caller must have
/// validated its keys and values.
pub fn parse_args_with_defaults(
    beneath: &BTreeMap<String, String>,
    arguments: &[OsString],
) -> Result<ParsedArgs, clap::Error> {
    let parsed = parse_layers(beneath, arguments, None)?;
    let Command::Serve(serve) = &parsed.command else { return Ok(parsed) };
    // The lowest layer depends on the data directory, which the other layers name.
    let mut defaults = disk_defaults::of(&serve.settings);
    if defaults.is_empty() {
        return Ok(parsed);
    }
    defaults.extend(beneath.clone());
    parse_layers(&defaults, arguments, Some(parsed.file))
}

/// `read` is the config file if it has been read already. A pipe cannot be read twice.
fn parse_layers(
    beneath: &BTreeMap<String, String>,
    arguments: &[OsString],
    read: Option<FileLayer>,
) -> Result<ParsedArgs, clap::Error> {
    let command = paths::expand_home_in(secrets::hide_environment_in(definition()))
        .mut_subcommand("serve", |serve| layers::beneath(serve, beneath.iter()));
    let matches = command.clone().try_get_matches_from(arguments);
    let mut matches = matches.map_err(|error| help::suggest_nested(error, &command))?;
    let url = connect_url::given(&matches).map_err(|error| {
        clap::Error::raw(clap::error::ErrorKind::ValueValidation, format!("--connect: {error}\n"))
    })?;
    if let Some(url) = url {
        matches = connect_url::beneath(command.clone(), &url).try_get_matches_from(arguments)?;
    }
    let mut file = FileLayer::empty();
    let config = matches
        .subcommand_matches("serve")
        .and_then(|serve| serve.get_one::<std::path::PathBuf>("config"));
    if let Some(path) = config {
        let in_the_file = |error: String| {
            CommandLine::command().error(clap::error::ErrorKind::ValueValidation, error)
        };
        file = match read {
            Some(file) => file,
            None => FileLayer::read(path).map_err(|error| in_the_file(error.to_string()))?,
        };
        let layered = command.mut_subcommand("serve", |serve| file.beneath(serve));
        // The flags parsed on their own above, so any error here comes from the file.
        let refused = |error: clap::Error| {
            in_the_file(format!("{}: {}", path.display(), clap_error_message(&error)))
        };
        matches = layered.try_get_matches_from(arguments).map_err(refused)?;
    }
    let command = CommandLine::from_arg_matches(&matches)?.command;
    let mut definition = CommandLine::command();
    secrets::check_key_paths(&definition, &matches)
        .map_err(|why| definition.error(clap::error::ErrorKind::ValueValidation, why))?;
    let warnings = warnings::for_arguments(&definition, &matches);
    Ok(ParsedArgs { command, matches, file, arguments: arguments.to_vec(), warnings })
}

/// The first paragraph of a clap error, without the "error: " prefix and the usage hint.
pub fn clap_error_message(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let first = text.split("\n\n").next().unwrap_or(&text);
    first.trim_start_matches("error: ").trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clap_definition_is_consistent() {
        definition().debug_assert();
    }
}
