//! The sections of a definitions file, and the virtual host that their entries go to.

use std::collections::BTreeSet;

use bellwether_client::VirtualHost;
use serde_json::Value;

use super::{Reader, Row};
use crate::json::{Fields, Invalid};
use crate::report::Kind;
use crate::text::is_comment;

pub(super) struct Section {
    pub name: &'static str,
    pub kind: Kind,
    /// The field that names an entry.
    pub name_field: &'static str,
    scope: Scope,
    /// The other fields, separated by spaces.
    fields: &'static str,
    pub read: fn(&mut Reader, Row<'_>) -> Result<(), Invalid>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Part of a virtual host, and so of a per-vhost import.
    Topology,
    /// A user's access to a virtual host.
    Access,
    /// The virtual host itself.
    VirtualHost,
    Cluster,
}

/// In the order of reading.
pub(super) const SECTIONS: [Section; 10] = [
    Section {
        name: "vhosts",
        kind: Kind::VirtualHost,
        name_field: "name",
        scope: Scope::VirtualHost,
        fields: "description tags metadata default_queue_type limits tracing protected_from_deletion",
        read: Reader::read_virtual_host,
    },
    Section {
        name: "users",
        kind: Kind::User,
        name_field: "name",
        scope: Scope::Cluster,
        fields: "password password_hash hashing_algorithm tags limits loopback_only",
        read: Reader::read_user,
    },
    Section {
        name: "permissions",
        kind: Kind::Permission,
        name_field: "user",
        scope: Scope::Access,
        fields: "vhost configure write read bellwether_native",
        read: Reader::read_permission,
    },
    Section {
        name: "topic_permissions",
        kind: Kind::TopicPermission,
        name_field: "user",
        scope: Scope::Access,
        fields: "vhost exchange write read",
        read: Reader::read_topic_permission,
    },
    Section {
        name: "global_parameters",
        kind: Kind::Other("global parameter"),
        name_field: "name",
        scope: Scope::Cluster,
        fields: "value",
        read: Reader::read_global_parameter,
    },
    Section {
        name: "parameters",
        kind: Kind::Other("parameter"),
        name_field: "name",
        scope: Scope::Topology,
        fields: "vhost component value",
        read: Reader::read_parameter,
    },
    Section {
        name: "policies",
        kind: Kind::Policy,
        name_field: "name",
        scope: Scope::Topology,
        fields: "vhost pattern apply-to apply_to definition priority bellwether_native \
                 bellwether_definition",
        read: Reader::read_policy,
    },
    Section {
        name: "exchanges",
        kind: Kind::Exchange,
        name_field: "name",
        scope: Scope::Topology,
        fields: "vhost type durable auto_delete internal arguments",
        read: Reader::read_exchange,
    },
    Section {
        name: "queues",
        kind: Kind::Queue,
        name_field: "name",
        scope: Scope::Topology,
        fields: "vhost type durable auto_delete arguments bellwether_arguments bellwether_native",
        read: Reader::read_queue,
    },
    Section {
        name: "bindings",
        kind: Kind::Binding,
        name_field: "source",
        scope: Scope::Topology,
        fields: "vhost destination destination_type routing_key arguments properties_key",
        read: Reader::read_binding,
    },
];

/// The keys with which an export describes itself.
const HEADER: [&str; 12] = [
    "rabbit_version",
    "rabbitmq_version",
    "product_name",
    "product_version",
    "rabbitmq_definition_format",
    "original_cluster_name",
    "original_vhost_name",
    "explanation",
    "description",
    "metadata",
    "limits",
    "tags",
];

/// Whether RabbitMQ's format has this top-level key.
pub(super) fn is_known(key: &str) -> bool {
    HEADER.contains(&key) || SECTIONS.iter().any(|section| section.name == key)
}

impl Section {
    pub fn has_host(&self) -> bool {
        matches!(self.scope, Scope::Topology | Scope::Access)
    }

    /// Lists the fields that RabbitMQ would silently ignore. They are often typing mistakes.
    pub fn unknown_fields(&self, row: Fields<'_>) -> Option<String> {
        let is_known =
            |key: &str| key == self.name_field || self.fields.split(' ').any(|one| one == key);
        let unknown = row.0.keys().filter(|key| !is_known(key) && !is_comment(key));
        let unknown: Vec<String> = unknown.map(|key| format!("{key:?}")).collect();
        (!unknown.is_empty()).then(|| unknown.join(", "))
    }
}

/// Which virtual hosts an import fills.
pub(super) enum Target {
    /// Those that the entries name. An entry that names none goes to this one.
    All(VirtualHost),
    /// This one, with the topology of a file that describes a single virtual host.
    Renamed(VirtualHost),
    /// This one, with its own part of a file that describes several.
    Selected(VirtualHost),
}

impl Target {
    pub fn new(root: Fields<'_>, into: Option<&VirtualHost>) -> Result<Target, Invalid> {
        let Some(into) = into.cloned() else {
            let original = root.text("original_vhost_name")?.map(VirtualHost::new).transpose()?;
            return Ok(Target::All(original.unwrap_or_default()));
        };
        let rows = |name| root.get(name).and_then(Value::as_array).into_iter().flatten();
        let topology = SECTIONS.iter().filter(|section| section.scope == Scope::Topology);
        let named: BTreeSet<&str> = topology
            .flat_map(|section| rows(section.name))
            .filter_map(|row| row["vhost"].as_str())
            .collect();
        let is_listed = rows("vhosts").any(|row| row["name"] == into.as_str());
        match named.len() {
            _ if is_listed || named.contains(into.as_str()) => Ok(Target::Selected(into)),
            0 | 1 => Ok(Target::Renamed(into)),
            _ => Err(Invalid(format!(
                "the file describes several virtual hosts, and none is {into:?}; import it as a whole"
            ))),
        }
    }

    pub fn default_host(&self) -> &VirtualHost {
        let (Target::All(host) | Target::Renamed(host) | Target::Selected(host)) = self;
        host
    }

    /// The virtual host of an entry, and whether the entry is imported.
    pub fn place(
        &self,
        section: &Section,
        row: Fields<'_>,
    ) -> Result<(VirtualHost, bool), Invalid> {
        let named = match section.scope {
            Scope::Topology => row.nonempty("vhost")?,
            // Never guess where access is granted.
            Scope::Access => Some(row.required("vhost")?),
            Scope::VirtualHost => row.text("name")?,
            Scope::Cluster => None,
        };
        let named = named.map(VirtualHost::new).transpose()?;
        let host = named.unwrap_or_else(|| self.default_host().clone());
        Ok(match (self, section.scope) {
            (Target::All(_), _) => (host, true),
            (Target::Renamed(into), Scope::Topology) => (into.clone(), true),
            (Target::Selected(into), Scope::Topology | Scope::VirtualHost) => {
                (host.clone(), host == *into)
            }
            (Target::Renamed(_) | Target::Selected(_), _) => (host, false),
        })
    }
}
