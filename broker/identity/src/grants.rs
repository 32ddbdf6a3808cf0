//! The rights of an outside user, written as RabbitMQ's scopes: `tag:TAG` and
//! `PERMISSION:VHOST/NAME[/ROUTING_KEY]`. Scopes only add rights.

use std::collections::BTreeSet;

use bellwether_protocol::client::tag;

use crate::glob::{Glob, Variables};

/// Permission scopes per user. A check visits each of them.
const RULES_MAX: usize = 1_024;

const SYNTAX: &str = "it is neither tag:TAG nor configure, write or read:VHOST/NAME[/KEY]";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    Configure,
    Write,
    Read,
}

impl Permission {
    pub const ALL: [Permission; 3] = [Permission::Configure, Permission::Write, Permission::Read];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Permission::Configure => "configure",
            Permission::Write => "write",
            Permission::Read => "read",
        }
    }
}

/// Tags and permissions. The order in which scopes were added does not affect equality.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    tags: Vec<String>,
    rules: BTreeSet<Rule>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rule {
    permission: Permission,
    vhost: Glob,
    name: Glob,
    /// `None` allows every routing key.
    key: Option<Glob>,
}

impl Grants {
    /// Parses scopes that have no prefix and no variables.
    ///
    /// # Panics
    /// A scope is invalid.
    #[must_use]
    pub fn parse(scopes: impl IntoIterator<Item = impl AsRef<str>>) -> Grants {
        let mut grants = Grants::default();
        for scope in scopes {
            grants.add(scope.as_ref(), &|_| None).expect("a valid scope");
        }
        grants
    }

    /// Adds a scope, or returns why it grants nothing.
    pub(crate) fn add(&mut self, scope: &str, variables: Variables) -> Result<(), &'static str> {
        let (kind, rest) = scope.split_once(':').ok_or(SYNTAX)?;
        if kind == "tag" {
            return self.add_tag(rest);
        }
        let permission =
            Permission::ALL.into_iter().find(|one| one.name() == kind).ok_or(SYNTAX)?;
        let (vhost, name, key) = match rest.split('/').collect::<Vec<_>>()[..] {
            ["", ..] => return Err("its virtual host is empty; write / as %2F"),
            [vhost, name] => (vhost, name, "*"),
            [vhost, name, key] => (vhost, name, key),
            _ => return Err(SYNTAX),
        };
        if self.rules.len() >= RULES_MAX {
            return Err("the user already has 1024 scopes");
        }
        // A topic exchange would take these characters for wildcards in a binding key.
        let in_key = |name: &str| variables(name).filter(|value| !value.contains(['*', '#']));
        self.rules.insert(Rule {
            permission,
            vhost: Glob::parse(vhost, variables)?,
            name: Glob::parse(name, variables)?,
            key: Some(Glob::parse(key, &in_key)?).filter(|key| !key.matches_everything()),
        });
        Ok(())
    }

    /// The tags, sorted.
    #[must_use]
    pub fn tags(&self) -> &[String] {
        &self.tags
    }

    /// Whether any permission applies in the virtual host.
    #[must_use]
    pub fn has_vhost(&self, vhost: &str) -> bool {
        self.in_vhost(vhost).next().is_some()
    }

    /// Whether the user has `permission` on a queue or exchange.
    #[must_use]
    pub fn permits(&self, permission: Permission, vhost: &str, name: &str) -> bool {
        self.on(vhost, name).any(|rule| rule.permission == permission)
    }

    /// Whether [`Self::permits_key`] may differ between the routing keys of an exchange.
    #[must_use]
    pub fn restricts_keys(&self, vhost: &str, exchange: &str) -> bool {
        self.on(vhost, exchange).any(|rule| rule.key.is_some())
    }

    /// Whether the routing key is allowed. This check adds to [`Self::permits`].
    #[must_use]
    pub fn permits_key(
        &self,
        permission: Permission,
        vhost: &str,
        exchange: &str,
        key: &str,
    ) -> bool {
        let mut rules = self.on(vhost, exchange).filter(|rule| rule.permission == permission);
        !self.restricts_keys(vhost, exchange)
            || rules.any(|rule| rule.key.as_ref().is_none_or(|keys| keys.matches(vhost, key)))
    }

    /// The permitted names as a regular expression over whole names, for display.
    #[must_use]
    pub fn pattern(&self, permission: Permission, vhost: &str) -> String {
        let rules = self.in_vhost(vhost).filter(|rule| rule.permission == permission);
        let patterns: BTreeSet<String> = rules.map(|rule| rule.name.to_regex(vhost)).collect();
        Vec::from_iter(patterns).join("|")
    }

    /// The permissions as scopes, with their variables expanded. Tags are not included.
    #[must_use]
    pub fn scopes(&self) -> Vec<String> {
        let scope = |Rule { permission, vhost, name, key }: &Rule| {
            let key = key.as_ref().map(|key| format!("/{key}")).unwrap_or_default();
            format!("{}:{vhost}/{name}{key}", permission.name())
        };
        self.rules.iter().map(scope).collect()
    }

    fn add_tag(&mut self, name: &str) -> Result<(), &'static str> {
        if !tag::ALL.contains(&name) {
            return Err(
                "the tags are administrator, monitoring, policymaker, management and impersonator",
            );
        }
        if let Err(position) = self.tags.binary_search_by(|known| known.as_str().cmp(name)) {
            self.tags.insert(position, name.to_owned());
        }
        Ok(())
    }

    fn in_vhost(&self, vhost: &str) -> impl Iterator<Item = &Rule> {
        self.rules.iter().filter(move |rule| rule.vhost.matches(vhost, vhost))
    }

    fn on(&self, vhost: &str, name: &str) -> impl Iterator<Item = &Rule> {
        self.in_vhost(vhost).filter(move |rule| rule.name.matches(vhost, name))
    }
}
