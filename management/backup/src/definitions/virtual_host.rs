//! The part of a definitions backup that describes the virtual host itself.

use bellwether_client::Client;
use bellwether_client::admin::{Put, VirtualHostOptions};
use serde::{Deserialize, Serialize};

use crate::Failure;

/// A virtual host's description, tags and default queue type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VirtualHostJson {
    pub description: String,
    pub tags: Vec<String>,
    pub default_queue_type: Option<String>,
}

impl VirtualHostJson {
    /// The options of the client's virtual host, or `None` if it has none.
    pub async fn read(client: &Client) -> Result<Option<VirtualHostJson>, Failure> {
        let found =
            client.find_virtual_host(client.virtual_host()).await.map_err(Failure::not_done)?;
        let VirtualHostOptions { description, tags, default_queue_type, .. } =
            found.map(|host| host.options).unwrap_or_default();
        let json = VirtualHostJson { description, tags, default_queue_type };
        Ok(Some(json).filter(|json| *json != VirtualHostJson::default()))
    }

    /// The put that gives the client's virtual host these options.
    pub fn put(&self, client: &Client) -> Put {
        let mut options = VirtualHostOptions::default();
        options.description.clone_from(&self.description);
        options.tags.clone_from(&self.tags);
        options.default_queue_type.clone_from(&self.default_queue_type);
        Put::VirtualHost(client.virtual_host().clone(), Some(options))
    }
}
