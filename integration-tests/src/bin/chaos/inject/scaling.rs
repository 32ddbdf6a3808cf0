//! The scale fault: two brokers join, and then two retire at once. In both halves, a broker is
//! killed while a replica is being moved.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bellwether_integration_tests::cluster::HEALED_WITHIN;
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::eventually::eventually;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::Injector;
use super::members::MOVED_WITHIN;

/// The number of brokers that join, and that retire.
const STEP: usize = 2;
/// How long to look for a move under way. The controller waits before it uses a new broker.
const MOVE_SEEN_WITHIN: Duration = Duration::from_secs(45);
/// The replicas of each queue, if there are enough brokers.
const REPLICAS: usize = 3;

/// A broker's part in a move.
#[derive(Clone, Copy, Debug)]
enum Role {
    Destination,
    /// A broker that retires, or else the leader, which sends the data.
    Source,
    Controller,
}

impl Role {
    fn draw(random: &mut StdRng) -> Role {
        let roles = [Role::Destination, Role::Source, Role::Controller];
        roles[random.random_range(0..roles.len())]
    }
}

impl Injector {
    /// A killed broker stays down for `lasts`.
    pub(super) async fn grow_and_shrink(&mut self, draw: u64, lasts: Duration) -> Result<()> {
        let mut random = StdRng::seed_from_u64(draw);
        self.grow(Role::draw(&mut random), lasts).await?;
        // Never retire the first broker, which is the one address that clients can rely on.
        let others = &self.cluster.brokers()[1..];
        let leaving: Vec<u32> =
            others.sample(&mut random, STEP).map(|broker| broker.id()).collect();
        self.shrink(&leaving, Role::draw(&mut random), lasts).await?;
        if let Err(error) = self.fully_replicated().await {
            self.stuck("all", &format!("after brokers {leaving:?} retired: {error:#}"));
        }
        Ok(())
    }

    async fn grow(&mut self, victim: Role, lasts: Duration) -> Result<()> {
        self.whole().await?;
        let driver = self.cluster.driver().await?;
        let mut joined = Vec::new();
        for _ in 0..STEP {
            joined.push(self.cluster.add_broker().await?);
        }
        self.recorder.note(&format!("brokers {joined:?} have joined"));
        if self.queues.len() < self.cluster.brokers().len() {
            self.missed("there are too few queues for new brokers to get replicas".to_owned());
            return Ok(());
        }
        self.kill_during_a_move(&driver, victim, &joined, &[]).await?;
        tokio::time::sleep(lasts).await;
        self.cluster.start_brokers().await?;
        for broker in joined {
            if let Err(error) = self.holds_a_replica(&driver, broker).await {
                self.stuck("all", &format!("broker {broker} joined: {error:#}"));
            }
        }
        Ok(())
    }

    async fn shrink(&mut self, leaving: &[u32], victim: Role, lasts: Duration) -> Result<()> {
        self.whole().await?;
        let driver = self.cluster.driver().await?;
        for broker in leaving {
            self.retire(*broker).await?;
        }
        self.recorder.note(&format!("brokers {leaving:?} are retiring"));
        let mut staying: Vec<u32> = self.cluster.brokers().iter().map(|one| one.id()).collect();
        staying.retain(|broker| !leaving.contains(broker));
        let killed = self.kill_during_a_move(&driver, victim, &staying, leaving).await?;
        tokio::time::sleep(lasts).await;
        // A retirement must finish without the broker.
        let stays_down = killed.is_some_and(|broker| leaving.contains(&broker));
        if !stays_down {
            self.cluster.start_brokers().await?;
        }
        for &broker in leaving {
            if let Err(error) = self.emptied(broker).await {
                self.stuck("all", &format!("broker {broker} did not retire: {error:#}"));
                self.drain(broker, None).await?;
            } else {
                self.remove(broker).await?;
            }
        }
        self.cluster.start_brokers().await
    }

    /// Returns the killed broker, or `None` if no move was seen.
    async fn kill_during_a_move(
        &mut self,
        driver: &Driver,
        role: Role,
        takers: &[u32],
        leaving: &[u32],
    ) -> Result<Option<u32>> {
        let find = async || find_in_a_move(driver, role, takers, leaving).await;
        match eventually("a move", MOVE_SEEN_WITHIN, find).await {
            Ok((broker, queue)) => {
                self.cluster.broker(broker).kill()?;
                self.recorder.note(&format!("killed broker {broker} ({role:?}) as {queue} moved"));
                Ok(Some(broker))
            }
            Err(error) => {
                self.missed(format!("no broker was killed: {error:#}"));
                Ok(None)
            }
        }
    }

    async fn holds_a_replica(&self, driver: &Driver, broker: u32) -> Result<()> {
        eventually("it to get a replica", MOVED_WITHIN, async || {
            // A short-lived queue can be placed there without any move.
            let mut queues = driver.client().queues().await?;
            queues.retain(|queue| self.queues.iter().any(|name| name == queue.name.as_str()));
            let mut members = queues.iter().flat_map(|queue| &queue.in_sync);
            ensure!(members.any(|member| member.0 == broker), "it is in no ISR");
            Ok(())
        })
        .await
    }

    /// Waits until no queue has lost a replica, or still counts on a broker that is gone.
    async fn fully_replicated(&mut self) -> Result<()> {
        let wanted = REPLICAS.min(self.cluster.brokers().len());
        let driver = self.cluster.driver().await?;
        for queue in &self.queues {
            let fact = format!("{wanted} replicas in sync");
            self.cluster
                .until(queue, &fact, |it| it.is_whole() && it.in_sync.len() >= wanted)
                .await?;
        }
        eventually("the removed brokers to have no replicas", HEALED_WITHIN, async || {
            let absent = driver.client().cluster_status().await?.absent;
            ensure!(absent.iter().all(|broker| broker.copies == 0), "{absent:?}");
            Ok(())
        })
        .await
    }
}

/// The broker that has `role` in a move to one of `takers`, and the queue's name.
async fn find_in_a_move(
    driver: &Driver,
    role: Role,
    takers: &[u32],
    leaving: &[u32],
) -> Result<(u32, String)> {
    let controller = driver.client().cluster_status().await?.controller;
    for queue in driver.client().queues().await? {
        let mut candidates = queue.replicas.iter().filter(|broker| takers.contains(&broker.0));
        let catching_up = candidates.find(|broker| !queue.in_sync.contains(broker));
        // If only a follower lagged, fewer replicas would be in sync.
        let Some(destination) = catching_up.filter(|_| queue.in_sync.len() >= REPLICAS) else {
            continue;
        };
        let retiring = queue.in_sync.iter().copied().find(|broker| leaving.contains(&broker.0));
        let broker = match role {
            Role::Destination => *destination,
            Role::Source => retiring.or(queue.leader).context("the queue has no leader")?,
            Role::Controller => controller.context("there is no controller")?,
        };
        return Ok((broker.0, queue.name.to_string()));
    }
    bail!("no replica is being moved")
}
