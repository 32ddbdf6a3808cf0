//! A URL in `--connect`. Its parts stand for the other connection flags: they override the
//! environment, and a typed flag overrides them.

use bellwether_client::ConnectError;
use bellwether_client::settings::Settings;
use clap::{Arg, ArgMatches, Command};

const FLAG: &str = "connect";

/// The URL's settings, unless the values are plain addresses.
pub fn parse(values: &[String]) -> Result<Option<Settings>, ConnectError> {
    let text = values.join(",");
    let is_url = text.contains("://") && text.trim().to_lowercase().starts_with("bellwether");
    is_url.then(|| Settings::of_url(&text)).transpose()
}

/// The settings of the chosen subcommand's URL.
pub fn given(matches: &ArgMatches) -> Result<Option<Settings>, ConnectError> {
    match (matches.try_get_many::<String>(FLAG), matches.subcommand()) {
        (Ok(Some(values)), _) => parse(&Vec::from_iter(values.cloned())),
        (_, Some((_, inner))) => given(inner),
        (_, None) => Ok(None),
    }
}

/// Makes the settings the defaults of their flags.
pub fn beneath(command: Command, url: &Settings) -> Command {
    if command.get_arguments().all(|arg| arg.get_id() != FLAG) {
        return command.mut_subcommands(|inner| beneath(inner, url));
    }
    command.mut_args(|arg: Arg| {
        let name = arg.get_long().unwrap_or_default().to_owned();
        match url.get(&name) {
            _ if name == FLAG || !url.overrides(&name) => arg,
            Some(value) => arg.env(None).default_value(value.to_owned()),
            None => arg.env(None),
        }
    })
}
