//! Where RabbitMQ's settings come from: `rabbitmq.conf`, `conf.d` and `RABBITMQ_` variables.

use std::io;
use std::path::{Path, PathBuf};

use super::conf::{self, Entry};
use super::translate::refusal;
use super::{Variables, protocols};

const DIRECTORY: &str = "/etc/rabbitmq";
const ADVERTISED_HOST_ARGUMENT: &str = "-rabbitmq_stream advertised_host";

/// Files in other formats, which are searched for plugins and for settings that must not be ignored.
const OTHER_FILES: [&str; 4] =
    ["advanced.config", "rabbitmq.config", "rabbitmq-env.conf", "enabled_plugins"];

/// Reads all settings, the weakest first. A cluster's broker takes none from variables, because
/// existing deployments may share their environment with RabbitMQ.
pub fn read(
    variables: &Variables,
    standalone: bool,
    warnings: &mut Vec<String>,
) -> Result<Vec<Entry>, String> {
    let mut entries = Vec::new();
    for path in conf_files(variables)? {
        entries.extend(conf::parse(&path.to_string_lossy(), &read_file(&path)?, variables)?);
    }
    let others = OTHER_FILES.iter().map(|name| Path::new(DIRECTORY).join(name));
    for path in others.chain(variables.get("RABBITMQ_ADVANCED_CONFIG_FILE").map(PathBuf::from)) {
        if exists(&path)? {
            let name = path.to_string_lossy();
            let text = read_file(&path)?;
            let mut unapplied = text.clone();
            if path.ends_with("enabled_plugins") {
                for plugin in super::login_service::PLUGINS {
                    unapplied = unapplied.replace(plugin, "");
                }
            }
            let warning = ignore(&name, &unapplied)?;
            match protocols::enabled(&name, &text) {
                ports if path.ends_with("enabled_plugins") && !ports.is_empty() => {
                    entries.extend(ports)
                }
                _ => warnings.push(warning),
            }
        }
    }
    for (name, value) in variables.iter().filter(|(name, _)| is_setting(name)) {
        if standalone {
            entries.extend(from_variable(name, value, variables, warnings)?);
        } else {
            warnings.push(format!("ignoring {name}, because this broker is not standalone"));
        }
    }
    Ok(entries)
}

/// The main file, then the additional ones in alphabetical order. A path that a variable names must
/// exist.
fn conf_files(variables: &Variables) -> Result<Vec<PathBuf>, String> {
    let if_present = |name: &str| {
        let path = Path::new(DIRECTORY).join(name);
        exists(&path).map(|exists| exists.then_some(path))
    };
    let main = match variables.get("RABBITMQ_CONFIG_FILE") {
        Some(path) if path.ends_with(".conf") || Path::new(path).is_file() => Some(path.into()),
        Some(stem) => Some(format!("{stem}.conf").into()),
        None => if_present("rabbitmq.conf")?,
    };
    let directory = match variables.get("RABBITMQ_CONFIG_FILES") {
        Some(path) => Some(path.trim_end_matches("*.conf").into()),
        None => if_present("conf.d")?,
    };
    let mut files: Vec<PathBuf> = match directory {
        Some(directory) => std::fs::read_dir(&directory)
            .and_then(|listing| listing.map(|file| Ok(file?.path())).collect())
            .map_err(|error| unreadable(&directory, &error))?,
        None => Vec::new(),
    };
    files.retain(|path| path.extension().is_some_and(|extension| extension == "conf"));
    files.sort();
    Ok(main.into_iter().chain(files).collect())
}

/// Leaves out paths that are read elsewhere, and what Kubernetes sets for a Service `rabbitmq`.
fn is_setting(variable: &str) -> bool {
    variable.strip_prefix("RABBITMQ_").is_some_and(|name| {
        let is_path = name.contains("CONFIG_FILE") || matches!(name, "MNESIA_BASE" | "MNESIA_DIR");
        !is_path && name != "PORT" && !name.contains("SERVICE_") && !name.contains("_TCP")
    })
}

fn from_variable(
    name: &str,
    value: &str,
    variables: &Variables,
    warnings: &mut Vec<String>,
) -> Result<Option<Entry>, String> {
    let (key, value) = match name.trim_start_matches("RABBITMQ_") {
        key @ ("DEFAULT_USER" | "DEFAULT_PASS" | "DEFAULT_VHOST") => (key, value.to_owned()),
        key @ ("DEFAULT_USER_FILE" | "DEFAULT_PASS_FILE") => {
            let direct = name.trim_end_matches("_FILE");
            if variables.contains_key(direct) {
                return Err(format!("{direct} and {name} are both set; remove one"));
            }
            let text = read_file(Path::new(value))?;
            let line = text.trim_end_matches(['\r', '\n']);
            (key.trim_end_matches("_FILE"), line.to_owned())
        }
        // RabbitMQ's tutorials for streams set this, and nothing else.
        "SERVER_ADDITIONAL_ERL_ARGS"
            if value.rsplit_once(' ').is_some_and(|(key, _)| key == ADVERTISED_HOST_ARGUMENT) =>
        {
            let host = value[ADVERTISED_HOST_ARGUMENT.len()..].trim_matches([' ', '"', '\'']);
            ("stream.advertised_host", host.to_owned())
        }
        "NODE_PORT" | "NODE_IP_ADDRESS" => {
            let port = variables.get("RABBITMQ_NODE_PORT").map_or("5672", String::as_str);
            let host = variables.get("RABBITMQ_NODE_IP_ADDRESS");
            let address = host.map_or_else(|| port.to_owned(), |host| format!("{host}:{port}"));
            ("listeners.tcp.default", address)
        }
        // An environment file that applications share has their RABBITMQ_PASSWORD and the like, so
        // only the server's own variables can stop the start.
        other => {
            let searched = match other {
                _ if other.starts_with("SERVER_") => value,
                _ if other.starts_with("SSL_") || other.starts_with("MANAGEMENT_SSL_") => other,
                _ => "",
            };
            warnings.push(ignore(name, searched)?);
            return Ok(None);
        }
    };
    Ok(Some(Entry { key: key.to_ascii_lowercase(), value, name: name.to_owned() }))
}

/// The warning for ignoring `name`, or an error if its `text` has a setting that must not be ignored.
fn ignore(name: &str, text: &str) -> Result<String, String> {
    let mut lines = text.lines().filter(|line| !line.trim_start().starts_with(['%', '#']));
    match lines.find_map(refusal) {
        Some(why) => Err(format!("{name} {why}")),
        None => Ok(format!("ignoring {name}")),
    }
}

/// A directory that cannot be searched is an error, because it may hide a TLS setting.
fn exists(path: &Path) -> Result<bool, String> {
    path.try_exists().map_err(|error| unreadable(path, &error))
}

fn read_file(path: &Path) -> Result<String, String> {
    bellwether_text::read_file(path).map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}", path.display())
}
