//! A definitions file, validated and converted without asking the cluster.

mod accounts;
mod parameters;
mod sections;
#[cfg(test)]
mod tests;
mod topology;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::admin::{
    Component, Grant, ParameterName, PolicyDetails, TopicPermission, UserName, VirtualHostOptions,
};
use bellwether_client::{Destination, ExchangeName, PolicyName, QueueName, VirtualHost};
use serde::de::IgnoredAny;
use serde_json::Value;

use self::sections::{SECTIONS, Section, Target};
use crate::json::{Fields, Invalid, expected};
use crate::report::{Kind, Note, Object, bulleted};
use crate::sessions::Session;
use crate::user::User;
use crate::{Exchange, Queue, text, vhost};

/// Only the broker creates queues and exchanges whose names begin with this.
pub(crate) const RESERVED_PREFIX: &str = "amq.";

/// The largest file.
const FILE_BYTES_MAX: usize = 64 << 20;

/// Most JSON objects with content, and most values, in a file. Once parsed, they take about 650 and
/// up to 128 bytes each, however short their text is.
const OBJECTS_MAX: usize = 500_000;
const VALUES_MAX: usize = 4_000_000;

/// Reading stops after this many mistakes.
const PROBLEMS_MAX: usize = 1_000;

/// A valid definitions file.
#[derive(Default)]
pub struct Document {
    pub(crate) hosts: BTreeMap<VirtualHost, Host>,
    pub(crate) users: BTreeMap<UserName, User>,
    pub(crate) grants: BTreeMap<(UserName, VirtualHost), Grant>,
    pub(crate) topics: Topics,
    pub(crate) cluster_name: Option<String>,
    pub(crate) notes: Vec<Note>,
}

/// Topic permissions by user and exchange.
pub(crate) type Topics = BTreeMap<(UserName, (VirtualHost, ExchangeName)), TopicPermission>;

/// The cluster-wide setting that holds RabbitMQ's global parameter `cluster_name`.
pub const CLUSTER_NAME_SETTING: &str = "cluster-name";

/// What a file defines in one virtual host.
#[derive(Default)]
pub(crate) struct Host {
    /// The file refers to this virtual host, but does not list it.
    pub is_unlisted: bool,
    pub options: Option<VirtualHostOptions>,
    pub policies: BTreeMap<PolicyName, PolicyDetails>,
    pub exchanges: BTreeMap<ExchangeName, Exchange>,
    pub queues: BTreeMap<QueueName, Queue>,
    /// MQTT sessions, by client id. Their subscriptions are among the `bindings`.
    pub sessions: BTreeMap<String, Session>,
    pub bindings: Vec<BindingRow>,
    pub parameters: BTreeMap<(Component, ParameterName), Value>,
    /// The queues and exchanges that are left out, so that their bindings are too.
    pub skipped: BTreeSet<Destination>,
    /// A binding to a queue that exists nowhere is left out, instead of refusing the import.
    pub skips_missing_queues: bool,
}

/// A binding. Its arguments depend on the type of its source, which may exist only in the cluster.
pub(crate) struct BindingRow {
    pub object: Object,
    pub source: ExchangeName,
    pub destination: Destination,
    pub body: Value,
}

impl Document {
    /// Whether `file` is in RabbitMQ's format rather than a backup of Bellwether.
    #[must_use]
    pub fn is_rabbitmq(file: &[u8]) -> bool {
        let keys = bellwether_text::decode(file)
            .ok()
            .and_then(|text| serde_json::from_str::<BTreeMap<String, IgnoredAny>>(&text).ok());
        keys.is_some_and(|keys| {
            !keys.contains_key("format")
                && !keys.contains_key("virtual_host")
                && keys.keys().any(|key| sections::is_known(key))
        })
    }

    /// Leaves out the shovels and upstreams, which would start to move messages.
    pub fn remove_links(&mut self) {
        for host in self.hosts.values_mut() {
            host.parameters.retain(|(component, _), _| !component.is_link());
        }
    }

    /// Leaves out a user's password, tags and limits, but not its permissions. Returns whether the
    /// file had the user.
    pub fn remove_user(&mut self, user: &UserName) -> bool {
        self.users.remove(user).is_some()
    }

    /// Leaves out the bindings whose queue is in neither the file nor the cluster. RabbitMQ
    /// exports the bindings of exclusive queues, but not those queues.
    pub fn skip_bindings_of_missing_queues(&mut self) {
        for host in self.hosts.values_mut() {
            host.skips_missing_queues = true;
        }
    }

    /// Reads a file. With `into`, only that virtual host is imported, without users and
    /// permissions: from a file that describes one virtual host, whatever its name, and otherwise
    /// the part that has this name.
    ///
    /// # Errors
    /// [`Invalid`] lists the mistakes with their places.
    pub fn parse(file: &[u8], into: Option<&VirtualHost>) -> Result<Document, Invalid> {
        check_size(file)?;
        let decoded = bellwether_text::decode(file).map_err(|error| Invalid(error.to_string()))?;
        let root = text::parse_json(&decoded);
        let root = root.map_err(|why| Invalid(format!("not valid JSON: {why}")))?;
        let root = Fields::of(&root).map_err(|error| error.at("the document"))?;
        if root.get("format").is_some() && root.get("virtual_host").is_some() {
            let why = "this is a backup, not RabbitMQ's format; use `bellwether restore`";
            return Err(Invalid(why.to_owned()));
        }
        let target = Target::new(root, into)?;
        let mut reader = Reader { document: Document::default(), target, problems: Vec::new() };
        reader.read_root(root)?;
        for section in &SECTIONS {
            reader.read_section(root, section);
        }
        reader.mark_unlisted_hosts(root);
        match reader.problems.is_empty() {
            true => Ok(reader.document),
            false => Err(Invalid(bulleted(
                "nothing was imported because the definitions are invalid:",
                &reader.problems,
            ))),
        }
    }
}

/// Counts without parsing, so characters inside strings count too.
fn check_size(file: &[u8]) -> Result<(), Invalid> {
    let objects = || file.windows(2).filter(|pair| pair[0] == b'{' && pair[1] != b'}').count();
    let values = || file.iter().filter(|byte| matches!(byte, b',' | b'[')).count();
    let limit = if file.len() > FILE_BYTES_MAX {
        format!("{} MiB", FILE_BYTES_MAX >> 20)
    } else if objects() > OBJECTS_MAX {
        format!("{OBJECTS_MAX} JSON objects")
    } else if values() > VALUES_MAX {
        format!("{VALUES_MAX} JSON values")
    } else {
        return Ok(());
    };
    Err(Invalid(format!("the file has more than {limit}; split it")))
}

struct Reader {
    document: Document,
    target: Target,
    problems: Vec<String>,
}

impl Reader {
    /// Reads what lies outside the sections. A per-vhost export describes its virtual host there.
    fn read_root(&mut self, root: Fields<'_>) -> Result<(), Invalid> {
        for key in root.0.keys().filter(|key| !sections::is_known(key) && !text::is_comment(key)) {
            let section = Object::new(Kind::Other("section"), None, key);
            self.note(section.skipped("RabbitMQ's format has no such section"));
        }
        if root.get("original_vhost_name").is_some() {
            let host = self.target.default_host().clone();
            let about = serde_json::json!({ "metadata": root.get("metadata") });
            self.host(&host).options = vhost::parse(&about)?;
            self.read_limits(&host, root.get("limits"))?;
        }
        Ok(())
    }

    fn read_section(&mut self, root: Fields<'_>, section: &Section) {
        let rows = match root.get(section.name) {
            None => return,
            Some(Value::Array(rows)) => rows,
            Some(Value::Object(empty)) if empty.is_empty() => return,
            Some(other) => return self.problems.push(expected("a list", other).at(section.name).0),
        };
        for (index, row) in rows.iter().enumerate() {
            if self.problems.len() >= PROBLEMS_MAX {
                return;
            }
            if let Err(error) = self.read_row(section, row) {
                let name = row[section.name_field].as_str().map(|name| format!(" ({name:.80?})"));
                let place = format!("{}[{index}]{}", section.name, name.unwrap_or_default());
                self.problems.push(error.at(place).0);
            }
        }
    }

    fn read_row(&mut self, section: &Section, row: &Value) -> Result<(), Invalid> {
        let fields = Fields::of(row)?;
        if fields.0.keys().all(|key| text::is_comment(key)) && !fields.0.is_empty() {
            return Ok(());
        }
        let name = fields.required(section.name_field)?;
        let (host, is_selected) = self.target.place(section, fields)?;
        let object = Object::new(section.kind, section.has_host().then_some(&host), name);
        if !is_selected {
            let why =
                format!("only the topology of vhost {:?} is imported", self.target.default_host());
            self.note(object.skipped(why));
            return Ok(());
        }
        if let Some(unknown) = section.unknown_fields(fields) {
            self.note(object.clone().remark(format!("ignored the unknown fields {unknown}")));
        }
        (section.read)(self, Row { object, host, value: row, fields })
    }

    fn mark_unlisted_hosts(&mut self, root: Fields<'_>) {
        let listed = root.get("vhosts").and_then(Value::as_array).into_iter().flatten();
        let mut listed: BTreeSet<&str> = listed.filter_map(|row| row["name"].as_str()).collect();
        listed.insert(self.target.default_host().as_str());
        for (name, host) in &mut self.document.hosts {
            host.is_unlisted = !listed.contains(name.as_str());
        }
    }

    fn host(&mut self, host: &VirtualHost) -> &mut Host {
        self.document.hosts.entry(host.clone()).or_default()
    }

    fn note(&mut self, note: Note) {
        self.document.notes.push(note);
    }
}

/// One entry of a section.
struct Row<'a> {
    object: Object,
    /// The virtual host that the entry belongs to or describes.
    host: VirtualHost,
    value: &'a Value,
    fields: Fields<'a>,
}

/// Adds a definition. A file may repeat one, but not contradict it.
fn insert_once<K: Ord, V: PartialEq>(
    map: &mut BTreeMap<K, V>,
    key: K,
    value: V,
) -> Result<(), Invalid> {
    match map.entry(key) {
        Entry::Vacant(free) => drop(free.insert(value)),
        Entry::Occupied(earlier) if *earlier.get() == value => {}
        Entry::Occupied(_) => {
            return Err(Invalid("an earlier entry defines it differently; remove one".to_owned()));
        }
    }
    Ok(())
}
