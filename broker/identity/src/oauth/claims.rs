//! Derives a user's name and rights from verified claims, by RabbitMQ's rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use bellwether_protocol::names::UserName;
use serde_json::Value;

use crate::settings::OAuthSettings;
use crate::{Explanation, Grants, Identity, ProviderKind};

/// The second is where Keycloak's requesting party tokens have their scopes.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "authorization.permissions.scopes"];
const SUBJECT_CLAIMS: [&str; 2] = ["sub", "client_id"];

pub(super) struct ClaimMapping {
    resource_server_id: String,
    prefix: String,
    scope_claims: Vec<String>,
    name_claims: Vec<String>,
    /// Each alias's scopes, without the prefix.
    aliases: BTreeMap<String, Vec<String>>,
}

impl ClaimMapping {
    pub fn new(settings: &OAuthSettings) -> Result<ClaimMapping, String> {
        let resource_server_id = settings.resource_server_id.clone();
        let prefix =
            settings.scope_prefix.clone().unwrap_or_else(|| format!("{resource_server_id}."));
        let mut aliases: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (alias, scopes) in &settings.scope_aliases {
            for scope in &scopes.0 {
                let bare = scope.strip_prefix(&prefix).unwrap_or(scope);
                Grants::default().add(bare, &|_| Some("x")).map_err(|why| {
                    format!("scope {scope:?} of alias {alias:?}, with prefix {prefix:?}: {why}")
                })?;
                aliases.entry(alias.clone()).or_default().push(bare.to_owned());
            }
        }
        let with =
            |given: &[String], always: [&str; 2]| [given, &always.map(String::from)].concat();
        let scope_claims = with(&settings.additional_scopes_key.0, SCOPE_CLAIMS);
        let name_claims = with(&settings.preferred_username_claims.0, SUBJECT_CLAIMS);
        Ok(ClaimMapping { resource_server_id, prefix, scope_claims, name_claims, aliases })
    }

    pub fn explain(&self, claims: &Value, expires_at: SystemTime) -> Result<Explanation, String> {
        let text = |claim: &str| claims[claim].as_str().filter(|text| !text.is_empty());
        let name = self.name_claims.iter().find_map(|claim| text(claim)).ok_or_else(|| {
            format!("the token names no user in the claims {}", self.name_claims.join(", "))
        })?;
        let subject = SUBJECT_CLAIMS.into_iter().find_map(text).unwrap_or(name).to_owned();
        let name =
            UserName::new(name).map_err(|why| format!("the token's user is invalid: {why}"))?;

        let mut scopes = BTreeSet::new();
        for path in &self.scope_claims {
            self.collect(claims, path, &mut scopes);
        }
        let mut grants = Grants::default();
        let mut used = Vec::new();
        let mut ignored = Vec::new();
        for scope in scopes {
            let results = match (self.aliases.get(&scope), scope.strip_prefix(&self.prefix)) {
                (Some(all), _) => all.iter().map(|bare| grants.add(bare, &text)).collect(),
                (None, Some(bare)) => vec![grants.add(bare, &text)],
                (None, None) => vec![Err("it is no alias and lacks the scope prefix")],
            };
            let reasons = results.iter().filter_map(|result| result.err());
            ignored.extend(reasons.map(|why| (scope.clone(), why.to_owned())));
            if results.iter().any(Result::is_ok) {
                used.push(scope);
            }
        }
        let identity = Identity {
            service: None,
            provider: ProviderKind::OAuth,
            name,
            subject,
            grants: Arc::new(grants),
            expires_at,
            recheck_at: None,
        };
        Ok(Explanation { identity, used, ignored })
    }

    /// Follows a dotted path through objects and lists. A claim's own name may contain dots.
    fn collect(&self, value: &Value, path: &str, scopes: &mut BTreeSet<String>) {
        if let Value::Array(items) = value {
            for item in items {
                self.collect(item, path, scopes);
            }
            return;
        }
        match &value[path] {
            // Scopes that are listed by resource server have no prefix.
            by_server @ Value::Object(_) => {
                let own = words(&by_server[&self.resource_server_id]).into_iter();
                scopes.extend(own.map(|scope| format!("{}{scope}", self.prefix)));
            }
            found => scopes.extend(words(found).into_iter().map(str::to_owned)),
        }
        for (dot, _) in path.match_indices('.') {
            if let Some(inner) = value.get(&path[..dot]) {
                self.collect(inner, &path[dot + 1..], scopes);
            }
        }
    }
}

/// An item of a list is never split, because it may be the name of a group.
fn words(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => text.split(' ').filter(|word| !word.is_empty()).collect(),
        Value::Array(items) => items.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}
