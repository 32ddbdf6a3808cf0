//! The report of an import: what changes, and what could not be taken over as it was.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use bellwether_client::VirtualHost;
use serde_json::{Value, json};

use crate::policy_effect::Loss;

/// What an import does, or in a dry run would do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub changes: Vec<Change>,
    /// The number of objects that already are as the file describes them.
    pub unchanged: usize,
    pub notes: Vec<Note>,
    /// The queues and exchanges that differ from the file, and were skipped.
    pub conflicts: Vec<String>,
    /// What the new policies and operator policies drop and destroy.
    pub loss: Loss,
    /// A hash of the existing objects that the file was compared with.
    pub(crate) compared: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub action: Action,
    pub object: Object,
    /// For an update, what differs. Never a password or its hash.
    pub detail: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    Update,
}

/// Something that has no exact equivalent, with what was done instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    pub object: Object,
    /// Whether the object is left out entirely.
    pub skipped: bool,
    pub text: String,
}

/// An object of a definitions file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    pub kind: Kind,
    pub host: Option<VirtualHost>,
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    VirtualHost,
    User,
    Permission,
    TopicPermission,
    Policy,
    Exchange,
    Queue,
    Binding,
    /// A parameter such as a shovel, or a kind that only RabbitMQ has.
    Other(&'static str),
}

impl Kind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Kind::VirtualHost => "vhost",
            Kind::User => "user",
            Kind::Permission => "permission",
            Kind::TopicPermission => "topic permission",
            Kind::Policy => "policy",
            Kind::Exchange => "exchange",
            Kind::Queue => "queue",
            Kind::Binding => "binding",
            Kind::Other(name) => name,
        }
    }
}

impl Action {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Action::Create => "create",
            Action::Update => "update",
        }
    }
}

impl Object {
    pub fn new(kind: Kind, host: Option<&VirtualHost>, name: impl AsRef<str>) -> Object {
        Object { kind, host: host.cloned(), name: name.as_ref().to_owned() }
    }

    /// A binding is named after its ends and its key.
    #[must_use]
    pub fn binding(host: &VirtualHost, source: &str, destination: &str, key: &str) -> Object {
        let key = if key.is_empty() { String::new() } else { format!(" ({key})") };
        Object::new(Kind::Binding, Some(host), format!("{source} -> {destination}{key}"))
    }

    pub(crate) fn skipped(self, why: impl Into<String>) -> Note {
        Note { object: self, skipped: true, text: why.into() }
    }

    pub(crate) fn remark(self, text: impl Into<String>) -> Note {
        Note { object: self, skipped: false, text: text.into() }
    }

    fn to_json(&self) -> Value {
        let host = self.host.as_ref().map(VirtualHost::as_str);
        json!({ "kind": self.kind.name(), "vhost": host, "name": self.name })
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = if self.kind == Kind::Permission { " of" } else { "" };
        write!(f, "{}{of} {:?}", self.kind.name(), self.name)?;
        self.host.iter().try_for_each(|host| write!(f, " in vhost {host:?}"))
    }
}

impl Report {
    /// Equal for two plans of one file if they change, overwrite and destroy the same. Consent to
    /// one plan then covers the other.
    #[must_use]
    pub fn basis(&self) -> String {
        format!("{:016x}", hash(&(self.compared, &self.changes, &self.loss.outline)))
    }

    /// Makes [`Report::basis`] depend on the present state of an object of the file.
    pub(crate) fn depend_on(&mut self, present: &impl fmt::Debug) {
        self.compared = hash(&(self.compared, present));
    }

    /// The form that `restore --json` prints and the HTTP API returns.
    #[must_use]
    pub fn to_json(&self, dry_run: bool) -> Value {
        let changes = self.changes.iter().map(|change| {
            let mut row = change.object.to_json();
            row["action"] = change.action.name().into();
            row["detail"] = change.detail.as_deref().into();
            row
        });
        let notes = self.notes.iter().map(|note| {
            let mut row = note.object.to_json();
            row["skipped"] = note.skipped.into();
            row["text"] = note.text.as_str().into();
            row
        });
        json!({
            "dry_run": dry_run,
            "changes": changes.collect::<Value>(),
            "unchanged": self.unchanged,
            "notes": notes.collect::<Value>(),
            "loss": self.loss.to_json(),
            "basis": self.basis(),
        })
    }
}

/// The same on every broker of one build.
fn hash(value: &impl fmt::Debug) -> u64 {
    let mut hasher = DefaultHasher::new();
    format!("{value:?}").hash(&mut hasher);
    hasher.finish()
}

/// Most problems that one error message lists.
const PROBLEMS_SHOWN_MAX: usize = 20;

/// One problem per line, below an introduction.
pub(crate) fn bulleted(introduction: &str, problems: &[String]) -> String {
    let mut lines = vec![introduction.to_owned()];
    lines.extend(problems.iter().take(PROBLEMS_SHOWN_MAX).map(|problem| format!("- {problem}")));
    if problems.len() > PROBLEMS_SHOWN_MAX {
        lines.push(format!("- and at least {} more", problems.len() - PROBLEMS_SHOWN_MAX));
    }
    lines.join("\n  ")
}
