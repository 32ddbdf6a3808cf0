//! A release's StatefulSet, volume claims and scaling jobs, through the Kubernetes API.

use std::time::Duration;

use bellwether_client::BrokerId;
use serde_json::json;

use super::api::Api;
use super::objects::{ConfigMap, Metadata, Scale};
use super::scale::{Claims, Release};
use crate::outcome::Failure;

/// The label that holds [`Claims::retired_above`]. It is on the first broker's claim, which no
/// scaling deletes and no manifest overwrites.
const RETIRED_ABOVE: &str = "bellwether/retired-above";
const FIRST_BROKER: BrokerId = BrokerId(1);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct InstalledRelease {
    pub api: Api,
    pub namespace: String,
    /// The name of the brokers' StatefulSet.
    pub name: String,
    /// This job's name, unless Helm runs it.
    pub job: Option<String>,
}

impl InstalledRelease {
    /// `kubectl apply` neither stops the job of an earlier size nor runs a finished job again. So
    /// this deletes all jobs but the newest manifest's, even this one, and waits for their pods.
    pub async fn delete_outdated_jobs(&self) -> Result<(), Failure> {
        if self.job.is_none() {
            return Ok(());
        }
        let path = format!("/apis/batch/v1/namespaces/{}/jobs", self.namespace);
        let selector = format!("bellwether/scales={}", self.name);
        loop {
            // A manifest names its job before it creates it, so this order spares a new job.
            let mut outdated = self.api.list(&path, &selector).await?;
            let newest = self.newest_job().await?;
            outdated.retain(|job| job.name != newest);
            if outdated.is_empty() {
                break;
            }
            for job in outdated {
                self.api.delete(&format!("{path}/{}", job.name), &job.uid).await?;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.check_not_superseded().await
    }

    async fn newest_job(&self) -> Result<String, Failure> {
        let path = format!("/api/v1/namespaces/{}/configmaps/{}-scale", self.namespace, self.name);
        let mut found: ConfigMap = self.api.get(&path).await?;
        found.data.remove("job").ok_or_else(|| Failure::NotDone(format!("{path} names no job")))
    }

    async fn check_not_superseded(&self) -> Result<(), Failure> {
        let Some(own) = &self.job else { return Ok(()) };
        let newest = self.newest_job().await?;
        if newest == *own {
            return Ok(());
        }
        Err(Failure::NotDone(format!("the job {newest} has replaced this one")))
    }

    fn scale_path(&self) -> String {
        format!("/apis/apps/v1/namespaces/{}/statefulsets/{}/scale", self.namespace, self.name)
    }

    fn claims_path(&self) -> String {
        format!("/api/v1/namespaces/{}/persistentvolumeclaims", self.namespace)
    }

    fn claim_path(&self, broker: BrokerId) -> String {
        format!("{}/data-{}-{}", self.claims_path(), self.name, broker.0 - 1)
    }
}

impl Release for InstalledRelease {
    async fn replicas(&self) -> Result<Option<u32>, Failure> {
        let scale: Option<Scale> = self.api.find(&self.scale_path()).await?;
        Ok(scale.map(|scale| scale.spec.replicas))
    }

    async fn set_replicas(&self, replicas: u32) -> Result<(), Failure> {
        self.check_not_superseded().await?;
        self.api.patch(&self.scale_path(), json!({ "spec": { "replicas": replicas } })).await
    }

    async fn claims(&self) -> Result<Claims, Failure> {
        // A claim that an operator has created in advance has no labels.
        Ok(claims_of(&self.name, self.api.list(&self.claims_path(), "").await?))
    }

    async fn set_retired_above(&self, id: u32) -> Result<(), Failure> {
        let changes = json!({ "metadata": { "labels": { RETIRED_ABOVE: id.to_string() } } });
        self.api.patch(&self.claim_path(FIRST_BROKER), changes).await
    }

    async fn delete_claim(&self, broker: BrokerId, uid: &str) -> Result<(), Failure> {
        self.check_not_superseded().await?;
        self.api.delete(&self.claim_path(broker), uid).await?;
        // Kubernetes keeps a claim until its pod is gone.
        while self.claims().await?.uids.values().any(|found| found == uid) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Picks the claims of the StatefulSet `name` from those of its namespace.
pub fn claims_of(name: &str, all: Vec<Metadata>) -> Claims {
    let mut claims = Claims::default();
    for claim in all {
        let Some(broker) = broker_of(name, &claim.name) else { continue };
        if broker == FIRST_BROKER {
            claims.retired_above = claim.labels.get(RETIRED_ABOVE).and_then(|id| id.parse().ok());
        }
        claims.uids.insert(broker, claim.uid);
    }
    claims
}

fn broker_of(name: &str, claim: &str) -> Option<BrokerId> {
    let digits = claim.strip_prefix(&format!("data-{name}-"))?;
    let ordinal: u16 = digits.parse().ok()?;
    (ordinal.to_string() == digits).then(|| BrokerId(u32::from(ordinal) + 1))
}
