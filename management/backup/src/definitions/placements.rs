//! Placements in a definitions backup: the replica counts and pins that operators have set. They
//! are kept apart from a queue's options, which its application declares again.

use std::collections::BTreeMap;

use bellwether_client::admin::{PlaceError, PlacementChange};
use bellwether_client::{BrokerId, Client};
use bellwether_coordinator::records::REPLICAS_MAX;
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use crate::Failure;

/// Queues whose placements are read at once.
const CONCURRENCY: usize = 32;

/// Placements by the name of their queue.
pub type Placements = BTreeMap<String, PlacementJson>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementJson {
    pub replicas: u8,
    /// The brokers that the queue is pinned to, with the preferred leader first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pinned: Vec<u32>,
}

/// The placements of those of `queues` that exist. Reading them needs no leader.
pub async fn read(client: &Client, queues: Vec<String>) -> Result<Placements, Failure> {
    let ask = |name: String| async move {
        let answer = client.place_queue(&name, PlacementChange::default()).await;
        (name, answer)
    };
    let mut answers = stream::iter(queues).map(ask).buffer_unordered(CONCURRENCY);
    let mut placements = Placements::new();
    while let Some((name, answer)) = answers.next().await {
        let placement = match answer {
            Err(PlaceError::NoSuchQueue { .. }) => continue,

            answer => answer?,
        };
        let pinned = if placement.pinned { placement.brokers } else { Vec::new() };
        let pinned = pinned.iter().map(|broker| broker.0).collect();
        placements.insert(name, PlacementJson { replicas: placement.replicas, pinned });
    }
    Ok(placements)
}

impl PlacementJson {
    /// The placement that a declaration gives a queue.
    pub fn unpinned(replicas: u8) -> PlacementJson {
        PlacementJson { replicas, pinned: Vec::new() }
    }

    pub fn check(&self, queue: &str) -> Result<(), String> {
        if (1..=REPLICAS_MAX).contains(&self.replicas) {
            return Ok(());
        }
        Err(format!("placements[{queue:?}] has {self}; 1 to {REPLICAS_MAX} replicas are allowed"))
    }

    /// Places a queue that was just created with `declared` replicas. A cluster with other brokers
    /// must still take the backup, so a refusal leads to the nearest placement and a warning.
    pub async fn restore(
        &self,
        client: &Client,
        queue: &str,
        declared: u8,
    ) -> Result<Option<String>, Failure> {
        // Only a queue with a leader can move, and this request waits for one.
        if let Err(error) = client.describe(queue).await {
            tracing::debug!(queue, %error, "placing a queue that may have no leader");
        }
        let Some(refusal) = self.place(client, queue).await? else { return Ok(None) };
        let mut nearest = PlacementJson::unpinned(self.replicas);
        while nearest.replicas != declared && nearest.place(client, queue).await?.is_some() {
            nearest.replicas = declared.max(nearest.replicas - 1);
        }
        Ok(Some(self.difference(queue, &nearest, &refusal)))
    }

    /// The warning for a queue that has the placement `found` instead of this one.
    pub fn difference(&self, queue: &str, found: &PlacementJson, why: &str) -> String {
        format!(
            "queue {queue} has {found} here and {self} in the backup ({why}); change that with \
             `bellwether queue move`"
        )
    }

    /// Returns the reason if the cluster refuses.
    async fn place(&self, client: &Client, queue: &str) -> Result<Option<String>, Failure> {
        let mut change = PlacementChange::default();
        change.replicas = Some(self.replicas);
        if let Some(leader) = self.pinned.first() {
            change.leader = Some(BrokerId(*leader));
            change.brokers = Some(self.pinned.iter().copied().map(BrokerId).collect());
            change.pin = Some(true);
        }
        match client.place_queue(queue, change).await {
            Ok(_) => Ok(None),
            Err(PlaceError::Invalid { message } | PlaceError::Refused { message, .. }) => {
                Ok(Some(message))
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl std::fmt::Display for PlacementJson {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "replicas {}", self.replicas)?;
        if !self.pinned.is_empty() {
            write!(f, ", pinned {:?}", self.pinned)?;
        }
        Ok(())
    }
}
