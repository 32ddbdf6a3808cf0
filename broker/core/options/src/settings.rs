//! A set of option values, and the entries of its source that have no effect.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::{ARGUMENT_PREFIX, Kind, Spec};

/// Arguments, a policy's definition or other values by name.
pub type Object = Map<String, Value>;

/// Valid values by key. A default is never stored, so it stays distinct from a chosen value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub(super) values: BTreeMap<&'static str, Value>,
    /// The values that do not come from the declaration: `policy` or `operator policy`, by key.
    pub(super) origins: BTreeMap<&'static str, &'static str>,
    pub ignored: Vec<Ignored>,
}

/// An argument, a policy key or a whole policy that has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ignored {
    pub name: String,
    pub reason: String,
}

impl Settings {
    /// Reads the arguments of a declaration.
    #[must_use]
    pub fn of_arguments(arguments: &Object) -> Settings {
        Settings::read(arguments, Spec::of_argument)
    }

    /// Reads the definition of a policy. Its alternate exchange is no queue option and is skipped.
    #[must_use]
    pub fn of_definition(definition: &Object) -> Settings {
        let mut settings = Settings::read(definition, Spec::of_policy_key);
        settings.ignored.retain(|ignored| ignored.name != "alternate-exchange");
        settings
    }

    pub(super) fn read(entries: &Object, find: fn(&str) -> Option<&'static Spec>) -> Settings {
        let mut settings = Settings::default();
        for (name, value) in entries.iter().filter(|(_, value)| !value.is_null()) {
            match find(name) {
                None => settings.ignore(name, "it has no equivalent"),
                Some(Spec { kind: Kind::Ignored(why), .. }) => settings.ignore(name, *why),
                Some(spec) => match spec.kind.read(value) {
                    Ok(value) => settings.set(spec.key, value),
                    Err(problem) => settings.ignore(name, format!("it {problem}")),
                },
            }
        }
        settings
    }

    /// Sets a value that is valid for the option, or removes the option if the value is `null`.
    pub fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        match value.into() {
            Value::Null => self.values.remove(key),
            value => self.values.insert(key, value),
        };
    }

    /// Removes an option, and records that it has no effect if it was set.
    pub fn disable(&mut self, key: &str, reason: &str) {
        if self.values.remove(key).is_some() {
            self.ignore(key, reason);
        }
    }

    /// Records that something has no effect.
    pub fn ignore(&mut self, name: impl Into<String>, reason: impl Into<String>) {
        self.ignored.push(Ignored { name: name.into(), reason: reason.into() });
    }

    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.values.contains_key(key)
    }

    /// An integer option. An unlimited one is `None`.
    #[must_use]
    pub fn count(&self, key: &str) -> Option<u64> {
        self.values.get(key)?.as_u64()
    }

    /// A number option, in hundredths.
    #[must_use]
    pub fn percent(&self, key: &str) -> Option<u32> {
        Some((self.values.get(key)?.as_f64()? * 100.0).round() as u32)
    }

    #[must_use]
    pub fn text(&self, key: &str) -> Option<&str> {
        self.values.get(key)?.as_str()
    }

    #[must_use]
    pub fn flag(&self, key: &str) -> bool {
        self.values.get(key) == Some(&Value::Bool(true))
    }

    /// All values by key.
    #[must_use]
    pub fn to_json(&self) -> Object {
        self.values.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect()
    }

    /// The origins of the values that the declaration has not set.
    #[must_use]
    pub fn origins(&self) -> Object {
        let in_effect = self.origins.iter().filter(|(key, _)| self.has(key));
        in_effect.map(|(key, origin)| ((*key).to_owned(), (*origin).into())).collect()
    }

    /// The values as queue arguments.
    #[must_use]
    pub fn to_arguments(&self) -> Object {
        let named = |(key, value)| (format!("{ARGUMENT_PREFIX}{key}"), value);
        self.to_json().into_iter().map(named).collect()
    }

    /// The values that a policy definition can hold.
    #[must_use]
    pub fn to_definition(&self) -> Object {
        self.to_json().into_iter().filter(|(key, _)| Spec::of_policy_key(key).is_some()).collect()
    }
}
