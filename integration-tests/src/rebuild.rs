//! Losing and restoring ZooKeeper's data, and `bellwether cluster rebuild` and `rejoin`.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::Value;
use tokio::process::Command;

use crate::binary;
use crate::broker::{Broker, BrokerOptions};
use crate::cluster::Cluster;
use crate::eventually::eventually;

const REGISTERED_WITHIN: Duration = Duration::from_mins(1);

/// The brokers' setting with which passwords survive a rebuild.
pub const SECRET: (&str, &str) = ("BELLWETHER_METADATA_SECRET", "a secret for tests");

/// Runs `cluster rebuild --json`. Returns its output, or its error message as the error.
pub async fn run(zookeeper: &str, flags: &[&str]) -> Result<Value> {
    run_json(&["rebuild"], zookeeper, flags).await
}

/// The same for `cluster rejoin --json`.
pub async fn rejoin(zookeeper: &str, broker: u32, flags: &[&str]) -> Result<Value> {
    run_json(&["rejoin", &broker.to_string()], zookeeper, flags).await
}

async fn run_json(words: &[&str], zookeeper: &str, flags: &[&str]) -> Result<Value> {
    let mut command = Command::new(binary::bellwether()?);
    command.arg("cluster").args(words).args(["--json", "--zookeeper", zookeeper]).args(flags);
    let output = command.env_remove("BELLWETHER_BIN").kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

impl Cluster {
    /// Restarts ZooKeeper without its data.
    pub async fn wipe_zookeeper(&mut self) -> Result<()> {
        let ensemble = self.ensemble();
        ensemble.kill_all()?;
        (0..ensemble.servers()).try_for_each(|server| ensemble.wipe(server))?;
        ensemble.start_all().await
    }

    /// Restarts ZooKeeper, and copies its data in between.
    pub async fn back_up_zookeeper(&mut self, name: &str) -> Result<()> {
        self.ensemble().kill_all()?;
        self.ensemble().save(name)?;
        self.ensemble().start_all().await
    }

    /// Restarts ZooKeeper with the data of [`Cluster::back_up_zookeeper`].
    pub async fn restore_zookeeper(&mut self, name: &str) -> Result<()> {
        self.ensemble().kill_all()?;
        self.ensemble().restore(name)?;
        self.ensemble().start_all().await
    }

    /// Runs a stopped broker on ports that no client knows, for `lasts` after its registration.
    pub async fn run_unannounced(&mut self, id: u32, lasts: Duration) -> Result<()> {
        let (dir, zookeeper) = (tempfile::tempdir()?, self.zookeeper());
        let BrokerOptions { arguments, environment, amqp, .. } = self.broker(id).options().clone();
        let options = BrokerOptions { arguments, environment, amqp, ..BrokerOptions::default() };
        let mut broker = Broker::new(id, dir.path(), &zookeeper, options)?;
        broker.use_data(self.broker(id).data());
        broker.start()?;
        let registered = eventually("the broker's registration", REGISTERED_WITHIN, async || {
            let logged = broker.logged()?;
            ensure!(logged.contains("broker registered"), "{logged}");
            Ok(())
        });
        registered.await?;
        tokio::time::sleep(lasts).await;
        let logged = broker.logged()?;
        ensure!(!logged.contains("panicked"), "{logged}");
        broker.kill()
    }

    /// Starts every broker that is not running, and waits until all ask for a rebuild.
    pub async fn start_waiting(&mut self) -> Result<()> {
        for broker in self.brokers().iter_mut().filter(|broker| !broker.is_running()) {
            broker.start()?;
        }
        for broker in self.brokers() {
            broker.awaits_rebuild().await?;
        }
        Ok(())
    }

    /// Rebuilds ZooKeeper from all brokers, and waits until they are ready.
    pub async fn rebuild(&mut self) -> Result<Value> {
        self.start_waiting().await?;
        let outcome = match run(&self.zookeeper(), &["--yes"]).await {
            Ok(outcome) => outcome,
            Err(error) => bail!("{error}Preview: {:?}", run(&self.zookeeper(), &[]).await),
        };
        self.start_brokers().await?;
        Ok(outcome)
    }
}
