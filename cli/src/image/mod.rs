//! The container image's entry point. It chooses the mode and the data directory, translates what a
//! set-up for RabbitMQ's image provides into `BELLWETHER_` variables, and then becomes `bellwether`.
//!
//! *Invariants:* Bellwether's own settings override RabbitMQ's. The entry point changes no file
//! unless it runs as root.

mod conf;
mod discovery;
mod given;
mod harmless;
mod login_service;
mod owner;
mod ports;
mod protocols;
mod sources;
#[cfg(test)]
mod tests;
mod translate;
mod volume;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use clap::CommandFactory as _;
use tracing::warn;

use crate::args::{self, Command, CommandLine, ParsedArgs};
use crate::commands::table::print_warning;
use crate::outcome::Failure;
use crate::serve::identity::LOGIN_SERVICE_VARIABLE;
use crate::serve::{layers, logs};
use given::Given;

/// The environment's variables, by name.
type Variables = BTreeMap<String, String>;

/// The settings that let other containers log in without TLS, as they do with RabbitMQ's image. A
/// standalone broker still requires a login on each of those ports.
const PLAINTEXT_SETTINGS: [&str; 7] = [
    "insecure",
    "amqp-plaintext-login",
    "http-plaintext-login",
    "mqtt-plaintext-login",
    "stomp-plaintext-login",
    "stream-plaintext-login",
    "websocket-plaintext-login",
];

/// What the entry point adds to `bellwether serve`.
#[derive(Default)]
struct Plan {
    settings: BTreeMap<&'static str, String>,
    /// The keys of `[login-service]`, as TOML.
    login_service: Option<String>,
    warnings: Vec<String>,
}

/// The command line to run for `arguments`, if they call this binary by one of the names that only
/// the image gives it.
pub fn command_line(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let (program, rest) = arguments.split_first()?;
    let start: &[&str] = match Path::new(program).file_name()?.to_str()? {
        "rabbitmq-server" => &["bellwether", "serve"],
        "bellwether-entrypoint" | "docker-entrypoint.sh" => match rest.first() {
            Some(first) if first == "rabbitmq-server" => return command_line(rest),
            Some(first) if is_program(first) => &[],
            Some(_) | None => &["bellwether"],
        },
        _ => return None,
    };
    Some(start.iter().map(OsString::from).chain(rest.iter().cloned()).collect())
}

/// Replaces this process with `command_line`, so that the container's signals reach the broker.
/// Returns only on failure.
pub fn enter(command_line: &[OsString]) -> Result<(), Failure> {
    let program = &command_line[0];
    if program != "bellwether" {
        let error = std::process::Command::new(program).args(&command_line[1..]).exec();
        return Err(Failure::Usage(format!(
            "cannot run {}: {error}. Give a program, or a command that `--help` lists",
            program.display()
        )));
    }
    let mut process = std::process::Command::new(std::env::current_exe()?);
    process.args(&command_line[1..]);
    // `bellwether` itself reports an invalid command line.
    if let Ok(ParsedArgs { command: Command::Serve(serve), matches, file, .. }) =
        args::parse_args(command_line)
    {
        let matches = matches.subcommand_matches("serve").expect("the command is serve");
        let given = Given::new(matches, &file, ports::is_dual_stack());
        let mut plan = plan(&given, &variables()).map_err(Failure::usage)?;
        process.envs(plan.settings.iter().map(|(key, value)| (layers::variable_of(key), value)));
        process.envs(plan.login_service.iter().map(|keys| (LOGIN_SERVICE_VARIABLE, keys)));
        if !serve.print_config {
            let data = plan.settings.get("data").map_or(serve.settings.data.as_path(), Path::new);
            plan.warnings.extend(owner::prepare(data, &mut process).map_err(Failure::usage)?);
        }
        if serve.print_config {
            plan.warnings.iter().for_each(|warning| print_warning(warning));
        } else if !plan.warnings.is_empty() {
            logs::start(serve.settings.log_format, serve.settings.log.as_deref())?;
            plan.warnings.iter().for_each(|warning| warn!("{warning}"));
            logs::flush();
        }
    }
    Err(Failure::NotDone(format!("cannot run bellwether: {}", process.exec())))
}

/// Whether a container's command starts with a program, such as `sh`, instead of a flag or a
/// subcommand of `bellwether`.
fn is_program(word: &OsString) -> bool {
    let is_flag = word.as_encoded_bytes().starts_with(b"-");
    !is_flag && word != "help" && CommandLine::command().find_subcommand(word).is_none()
}

/// Compose passes a variable that it cannot substitute as an empty one, so those count as unset.
fn variables() -> Variables {
    let text = |text: OsString| text.to_string_lossy().into_owned();
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    set.map(|(name, value)| (text(name), text(value))).collect()
}

fn plan(given: &Given, variables: &Variables) -> Result<Plan, String> {
    let mut plan = Plan::default();
    let data = match given.get("data") {
        Some(data) => data.into(),
        None => volume::data_directory(variables, &mut plan.warnings)?,
    };
    plan.settings.insert("data", data.to_string_lossy().into_owned());
    let standalone = given.is_standalone(&data);
    if standalone {
        plan.settings.insert("standalone", "true".to_owned());
    }
    if standalone && !given.has("tls-cert") {
        plan.settings.extend(PLAINTEXT_SETTINGS.map(|key| (key, "true".to_owned())));
    }
    let mut entries = sources::read(variables, standalone, &mut plan.warnings)?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if given.get("standalone") == Some("true")
        || discovery::is_single_node(&entries, variables, &host)
    {
        discovery::ignore(&mut entries, &mut plan.warnings);
    }
    translate::apply(&entries, given, &mut plan)?;
    ports::add_defaults(given, variables, &mut plan);
    plan.settings.retain(|key, _| !given.has(key));
    Ok(plan)
}
