//! Definitions backup and restore: one JSON document with a virtual host's topology and policies,
//! the cluster-wide settings and, optionally, the users.

mod amqp;
mod apply;
mod built_in;
mod document;
mod parameters;
mod pauses;
mod placements;
mod plan;
mod policies;
mod preflight;
mod restore;
mod settings;
mod steps;
mod stopped_links;
mod syntax;
#[cfg(test)]
mod tests;
mod virtual_host;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use bellwether_client::Client;

use crate::{Console, Failure, users};
use amqp::AmqpJson;
use document::{BindingJson, Exchange, FORMAT_PREVIOUS, Options};
pub use document::{Definitions, parse};
pub use parameters::ParameterJson;
use placements::{PlacementJson, Placements};
pub use plan::Plan;
use plan::plan;
use policies::PolicyJson;
pub use restore::Planned;
pub(crate) use settings::without_lowered_limits;
use virtual_host::VirtualHostJson;

/// Owner-only file permissions, because password hashes allow offline guessing.
const MODE: u32 = 0o600;

/// Maximum size of a definitions file. The default quotas with the longest names take about half.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// Bytes that are read before the rest of a file, enough to recognize a data backup.
const PREFIX_BYTES: u64 = 64;

/// Writes the definitions of the client's virtual host to a new file. `earlier` holds its
/// parameters, if they were read before.
pub async fn save(
    client: &Client,
    file: &Path,
    with_users: bool,
    earlier: Option<Vec<ParameterJson>>,
    console: &dyn Console,
) -> Result<Definitions, Failure> {
    let mut found = read_cluster(client, console).await?;
    if let Some(parameters) = earlier {
        found.parameters = parameters;
    }
    if found.parameters.iter().any(ParameterJson::has_remote_end) {
        found.cluster = Some(client.cluster_id().await?.to_string());
    }
    found.placements = placements::read(client, found.queues.keys().cloned().collect()).await?;
    found.placements.retain(|name, it| *it != PlacementJson::unpinned(found.queues[name].replicas));

    found.paused = pauses::read(client).await?;
    found.paused.retain(|name| found.queues.contains_key(name));
    for (name, values) in bellwether_definitions::updates::read(client).await? {
        if found.queues.contains_key(name.as_str()) {
            found.earlier_values.insert(name.to_string(), values);
        }
    }
    found.raise_format();

    if with_users {
        found.users = Some(users::to_json(&users::read(client).await?)?);
    }
    let mut text = serde_json::to_vec_pretty(&found).map_err(Failure::not_done)?;
    text.push(b'\n');
    write_new(file, &text)?;
    Ok(found)
}

/// Reads the definitions of `host` from a backup of the whole cluster.
pub(crate) fn load(file: &Path, host: &str) -> Result<Definitions, Failure> {
    let in_file = |why: String| Failure::Usage(format!("{}: {why}", file.display()));
    let text = read_file(file).map_err(|error| in_file(error.to_string()))?;
    let wanted = Some(parse(&text).map_err(in_file)?).filter(|it| it.virtual_host == host);
    wanted.ok_or_else(|| in_file(format!("it is not the backup of virtual host {host}")))
}

/// Validates a backup offline, by planning a restore into an empty cluster.
pub fn check(text: &[u8]) -> Result<(), String> {
    let wanted = parse(text)?;
    let nothing =
        Definitions { virtual_host: wanted.virtual_host.clone(), ..Definitions::default() };
    plan(&wanted, &nothing);
    users::plan(&wanted.users.unwrap_or_default(), &BTreeMap::new()).map(drop)
}

/// Reads a definitions file. Of a data backup, which may be huge, reads only enough to recognize
/// it.
pub fn read_file(path: &Path) -> std::io::Result<Vec<u8>> {
    use std::io::Read as _;
    let too_large = || std::io::Error::other("a definitions backup may have at most 1 GiB");
    let (file, mut bytes) = (std::fs::File::open(path)?, Vec::new());
    (&file).take(PREFIX_BYTES).read_to_end(&mut bytes)?;
    if super::data::is_data(&bytes) {
        return Ok(bytes);
    }
    if file.metadata()?.len() > FILE_BYTES_MAX {
        return Err(too_large());
    }
    // A pipe or a device has no length.
    file.take(FILE_BYTES_MAX + 1 - bytes.len() as u64).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(too_large());
    }
    Ok(bytes)
}

/// Writes and syncs a new file. Never overwrites, because the older backup may still be needed.
pub(crate) fn write_new(path: &Path, text: &[u8]) -> Result<(), Failure> {
    use std::io::Write as _;
    let failed = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => {
            Failure::Usage(format!("{} already exists; choose another name", path.display()))
        }
        _ => Failure::NotDone(format!("{}: {error}", path.display())),
    };
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(MODE).open(path).map_err(failed)?;
    file.write_all(text).and_then(|()| file.sync_all()).map_err(failed)
}

/// Reads everything but the users and the placements.
async fn read_cluster(client: &Client, console: &dyn Console) -> Result<Definitions, Failure> {
    let exchanges = client.exchanges().await?.into_iter().filter(|one| !one.name.is_default());
    let exchanges = exchanges.map(|one| (one.name.to_string(), Exchange::from(one.options)));
    let queues = client.definitions().await?.into_iter();
    let queues = queues.map(|(name, options)| (name.to_string(), Options::from(options)));
    let bindings = client.bindings(None).await?.into_iter().map(BindingJson::of);
    let policies = PolicyJson::read(client).await?;
    let exchanges: BTreeMap<String, Exchange> = exchanges.collect();
    let queues: BTreeMap<String, Options> = queues.collect();
    // Ephemeral queues have bindings but no definition, and end with their connection. An object
    // that was declared between the listings is missing too, and its bindings could not be
    // restored.
    let lasts = |bound: &BindingJson| {
        let has_destination = match &bound.destination {
            Some(name) => exchanges.contains_key(name),
            None => queues.contains_key(&bound.queue),
        };
        has_destination && exchanges.contains_key(&bound.exchange)
    };
    let bindings: BTreeSet<BindingJson> = bindings.filter(lasts).collect();
    let amqp = AmqpJson::read(client).await?;
    let virtual_host_options = VirtualHostJson::read(client).await?;
    let parameters = ParameterJson::read(client, console).await?;
    Ok(Definitions {
        format: FORMAT_PREVIOUS,
        virtual_host: client.virtual_host().to_string(),
        cluster: None,
        virtual_host_options,
        exchanges,
        queues,
        placements: Placements::new(),
        paused: BTreeSet::new(),
        earlier_values: Default::default(),
        bindings,
        policies,
        parameters,
        amqp,
        settings: client.settings().await?.into_iter().collect(),
        users: None,
    })
}
