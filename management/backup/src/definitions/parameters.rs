//! Shovels, upstreams, upstream sets, limits and operator policies in a definitions backup.

use std::fmt;

use bellwether_client::Client;
use bellwether_client::admin::{Component, Parameter, ParameterName, UserName};
use bellwether_definitions::parameter;
use bellwether_shovel::Uri;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Console, Failure};

/// Its `Debug` form leaves out the value, which may hold passwords.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParameterJson {
    pub component: String,
    pub name: String,
    pub value: Value,
    /// Without one, the restoring user becomes the owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Without it, a shovel starts as a new one does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Value>,
    /// See [`Parameter::is_confined`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confined: bool,
    /// Without it, an upstream's URI without a virtual host means `/`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_own_host: bool,
    /// See [`Parameter::is_stopped`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

impl ParameterJson {
    /// Reads the parameters of the client's virtual host.
    pub async fn read(
        client: &Client,
        console: &dyn Console,
    ) -> Result<Vec<ParameterJson>, Failure> {
        let mut all = client.parameters(true).await.map_err(Failure::not_done)?;
        if all.iter().any(|one| one.is_masked) {
            console.warning(
                "the passwords of links are masked, so those links can be neither saved in full nor \
                 compared: only an administrator can read them, over TLS or loopback",
            );
        }
        all.extend(client.limit_parameters().await.map_err(Failure::not_done)?);
        all.iter().map(ParameterJson::of).collect()
    }

    /// Whether it holds limits or an operator policy, and so starts no link.
    pub fn is_limit(&self) -> bool {
        Component::from_name(&self.component).is_some_and(|component| !component.is_link())
    }

    /// The virtual hosts from which and to which a link of `host` may move messages. Addresses do
    /// not count, because any of them may lead to this cluster.
    pub fn link_ends(&self, host: &str) -> (Vec<String>, Vec<String>) {
        match Component::from_name(&self.component) {
            Some(Component::Shovel) => {
                (self.hosts_in("src-uri", "/"), self.hosts_in("dest-uri", "/"))
            }
            Some(Component::Upstream) => {
                let default = if self.uses_own_host { host } else { "/" };
                (self.hosts_in("uri", default), vec![host.to_owned()])
            }
            _ => (Vec::new(), Vec::new()),
        }
    }

    /// Whether a URI of this shovel or upstream has a host.
    pub fn has_remote_end(&self) -> bool {
        let keys: &[&str] = match Component::from_name(&self.component) {
            Some(Component::Shovel) => &["src-uri", "dest-uri"],
            Some(Component::Upstream) => &["uri"],
            _ => &[],
        };
        keys.iter().flat_map(|key| self.uris_in(key)).any(|uri| uri.address().is_some())
    }

    /// The queue that it takes messages from, if it is a shovel that names one.
    pub fn source_queue(&self) -> Option<String> {
        self.value["src-queue"].as_str().map(str::to_owned)
    }

    /// The virtual hosts of the URIs under `key`.
    fn hosts_in(&self, key: &str, default: &str) -> Vec<String> {
        let named = |uri: &Uri| Some(uri.virtual_host()?.to_owned());
        let uris = self.uris_in(key).into_iter();
        uris.filter_map(|uri| named(&uri.or_virtual_host(default))).collect()
    }

    /// The valid URIs under `key`. A link with an invalid one does not run.
    fn uris_in(&self, key: &str) -> Vec<Uri> {
        let value = &self.value[key];
        let texts = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        texts.iter().filter_map(|text| text.as_str()?.parse().ok()).collect()
    }

    fn of(one: &Parameter) -> Result<ParameterJson, Failure> {
        let progress = one.progress.as_deref().map(str::parse::<Value>).transpose();
        Ok(ParameterJson {
            component: one.component.name().to_owned(),
            name: one.name.to_string(),
            value: parameter::value(one),
            owner: one.owner.as_ref().map(ToString::to_string),
            progress: progress.map_err(Failure::not_done)?,
            confined: one.is_confined,
            uses_own_host: one.uses_own_host == Some(true),
            stopped: one.is_stopped,
        })
    }

    pub fn parameter(&self) -> Result<Parameter, Failure> {
        let unknown = || Failure::usage(format!("{self:?} has an unknown component"));
        let component = Component::from_name(&self.component).ok_or_else(unknown)?;
        let name = ParameterName::new(&self.name).map_err(Failure::usage)?;
        let mut parameter = Parameter::new(component, name, self.value.to_string());
        parameter.owner =
            self.owner.as_ref().map(UserName::new).transpose().map_err(Failure::usage)?;
        parameter.is_imported = true;
        parameter.is_confined = self.confined;
        parameter.uses_own_host = Some(self.uses_own_host);
        parameter.is_stopped = self.stopped;
        parameter.progress = self.progress.as_ref().map(Value::to_string);
        Ok(parameter)
    }
}

impl fmt::Debug for ParameterJson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.component, self.name)
    }
}
