//! The names by which a link's ends know it. Every runner derives the same ones.

use crate::{Kind, Link, ShovelSource, Uri};

/// Leaves room for a checksum and a suffix within AMQP's 255 bytes.
const NAME_BYTES_MAX: usize = 230;

impl Link {
    /// Whether this link has an upstream queue that its edited form, `new`, certainly does not use.
    /// Another address may lead to the same cluster, so addresses do not count.
    #[must_use]
    pub fn leaves_behind(&self, new: &Link) -> bool {
        let place = |link: &Link| {
            let host =
                link.source.first().and_then(Uri::virtual_host).unwrap_or(&link.virtual_host);
            link.source_exchange().map(|_| (link.identity(""), host.to_owned()))
        };
        place(self).is_some() && place(self) != place(new)
    }

    /// Names the link's connections, its cursor in a stream, and its queue behind an exchange.
    #[must_use]
    pub fn identity(&self, cluster: &str) -> String {
        let Link { virtual_host: host, name, .. } = self;
        bounded(match &self.kind {
            Kind::Shovel(shovel) => match shovel.copy_id {
                None => format!("link: {name} -> {cluster}:{host}"),
                Some(id) => format!("link: {name} -> {cluster}:{host} ({id:08x})"),
            },
            Kind::Queue(queue) => format!("federation: {name} -> {cluster}:{host}:{}", queue.queue),
            Kind::Exchange(exchange) => {
                let from = &exchange.upstream_exchange;
                let to = &exchange.exchange;
                format!("federation: {from} -> {cluster}:{host}:{to} ({name})")
            }
        })
    }

    /// Whether `name` has the form of a link's [identity](Link::identity).
    #[must_use]
    pub fn is_identity(name: &str) -> bool {
        name.starts_with("link: ") || name.starts_with("federation: ")
    }

    /// The identity of the same link after it has moved from the cluster `from` to `to`. `None` for
    /// any other name, and for a shortened identity.
    #[must_use]
    pub fn moved_identity(name: &str, from: &str, to: &str) -> Option<String> {
        let is_complete = Link::is_identity(name) && name.len() <= NAME_BYTES_MAX;
        let (link, target) = name.split_once(&format!(" -> {from}:")).filter(|_| is_complete)?;
        Some(bounded(format!("{link} -> {to}:{target}")))
    }

    /// The name and virtual host of each shovel of `cluster` that could have this identity. Names
    /// may contain the separators, so there can be several. A shortened identity gives none.
    #[must_use]
    pub fn shovels_named_by<'a>(identity: &'a str, cluster: &str) -> Vec<(&'a str, &'a str)> {
        let complete = identity.strip_prefix("link: ").filter(|_| identity.len() <= NAME_BYTES_MAX);
        let Some(names) = complete else { return Vec::new() };
        let separator = format!(" -> {cluster}:");
        let mut shovels = Vec::new();
        for (at, _) in names.match_indices(separator.as_str()) {
            let name = &names[..at];
            let host = &names[at + separator.len()..];
            shovels.push((name, host));
            if let Some((host, _copy_id)) = host.rsplit_once(" (") {
                shovels.push((name, host));
            }
        }
        shovels
    }

    pub(crate) fn copy_id(&self) -> Option<u32> {
        match &self.kind {
            Kind::Shovel(shovel) => shovel.copy_id,
            Kind::Exchange(_) | Kind::Queue(_) => None,
        }
    }

    pub(crate) fn source_exchange(&self) -> Option<&str> {
        match &self.kind {
            Kind::Shovel(shovel) => match &shovel.from {
                ShovelSource::Exchange { name, .. } => Some(name),
                ShovelSource::Queue(_) => None,
            },
            Kind::Exchange(exchange) => Some(&exchange.upstream_exchange),
            Kind::Queue(_) => None,
        }
    }
}

fn bounded(mut name: String) -> String {
    if name.len() <= NAME_BYTES_MAX {
        return name;
    }
    let checksum = crc32c::crc32c(name.as_bytes());
    while name.len() > NAME_BYTES_MAX {
        name.pop();
    }
    format!("{name}~{checksum:08x}")
}
