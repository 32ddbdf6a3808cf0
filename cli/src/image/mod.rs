//! The container image's entry point. It chooses the mode and the data directory, translates what a
//! set-up for RabbitMQ's image provides into `BELLWETHER_` variables, and then becomes `bellwether`.
//!
//! *Invariants:* Bellwether's own settings override RabbitMQ's. The entry point writes no file.

mod conf;
mod given;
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

use tracing::warn;

use crate::args::{self, Command, ParsedArgs};
use crate::commands::table::print_warning;
use crate::outcome::Failure;
use crate::serve::{layers, logs};
use given::Given;

/// The environment's variables, by name.
type Variables = BTreeMap<String, String>;

/// The settings that let other containers log in without TLS, as they do with RabbitMQ's image. A
/// standalone broker still requires a login on each of those ports.
const PLAINTEXT_SETTINGS: [&str; 6] = [
    "insecure",
    "amqp-plaintext-login",
    "http-plaintext-login",
    "mqtt-plaintext-login",
    "stomp-plaintext-login",
    "websocket-plaintext-login",
];

/// What the entry point adds to `bellwether serve`.
#[derive(Default)]
struct Plan {
    settings: BTreeMap<&'static str, String>,
    warnings: Vec<String>,
}

/// The `bellwether` command line for `arguments`, if they call this binary by one of the names that
/// only the image gives it.
pub fn command_line(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let (program, rest) = arguments.split_first()?;
    let (start, rest): (&[&str], _) = match (Path::new(program).file_name()?.to_str()?, rest) {
        ("bellwether-entrypoint", [first, rest @ ..]) if first == "rabbitmq-server" => {
            (&["bellwether", "serve"], rest)
        }
        ("bellwether-entrypoint", _) => (&["bellwether"], rest),
        ("rabbitmq-server", _) => (&["bellwether", "serve"], rest),
        _ => return None,
    };
    Some(start.iter().map(OsString::from).chain(rest.iter().cloned()).collect())
}

/// Replaces this process with `command_line`, so that the container's signals reach the broker.
/// Returns only on failure.
pub fn enter(command_line: &[OsString]) -> Result<(), Failure> {
    let mut process = std::process::Command::new(std::env::current_exe()?);
    process.args(&command_line[1..]);
    // `bellwether` itself reports an invalid command line.
    if let Ok(ParsedArgs { command: Command::Serve(serve), matches, file, .. }) =
        args::parse_args(command_line)
    {
        let matches = matches.subcommand_matches("serve").expect("the command is serve");
        let given = Given::new(matches, &file);
        let plan = plan(&given, &variables()).map_err(Failure::usage)?;
        if serve.print_config {
            plan.warnings.iter().for_each(|warning| print_warning(warning));
        } else if !plan.warnings.is_empty() {
            logs::start(serve.settings.log_format, serve.settings.log.as_deref())?;
            plan.warnings.iter().for_each(|warning| warn!("{warning}"));
        }
        process.envs(plan.settings.iter().map(|(key, value)| (layers::variable_of(key), value)));
    }
    Err(Failure::NotDone(format!("cannot run bellwether: {}", process.exec())))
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
    let entries = sources::read(variables, standalone, &mut plan.warnings)?;
    translate::apply(&entries, given, &mut plan)?;
    plan.settings.retain(|key, _| !given.has(key));
    Ok(plan)
}
