//! Corruption faults: checks that the broker detects and reports a bit flip, and repairs the data
//! from other replicas.

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_integration_tests::binary::bellwether;
use bellwether_integration_tests::checker::Violation;
use bellwether_integration_tests::damage::{self, FlippedBit, Hit, Part};
use bellwether_integration_tests::eventually::eventually;

use super::Injector;
use super::disks::REPORTED_WITHIN;

/// The scrub spreads a pass over 15 s, and yields to a busy disk.
const FOUND_WITHIN: Duration = Duration::from_secs(90);
/// The time within which a discarded replica must be rebuilt under load.
const REBUILT_WITHIN: Duration = Duration::from_mins(1);
/// The metric for corrupt replicas that are still in use.
const KEPT_DAMAGED: &str = "bellwether_damaged_copies_kept";
/// The metric for segments that are kept because a replica is corrupt.
const SEGMENTS_DAMAGED: &str = "bellwether_journal_segments_damaged";

/// Corruption injected into a stopped broker.
pub(super) struct Damaged {
    broker: u32,
    /// The length of the broker's log and its number of corruption reports before the fault.
    logged: usize,
    reported: usize,
    hit: Hit,
}

/// Corruption injected into a running broker.
pub(super) struct LiveDamage {
    broker: u32,
    /// The broker's number of corruption reports before the fault.
    reported: usize,
    turned: FlippedBit,
}

impl Injector {
    /// Kills the broker and flips a bit in its data directory.
    pub(super) fn corrupt_stopped(&mut self, id: u32, draw: u64) -> Result<()> {
        let broker = self.cluster.broker(id);
        broker.kill()?;
        let log = broker.logged()?;
        // Fall back to a batch if the drawn part does not exist yet.
        let mut hit = None;
        // The broker repairs one flipped bit in `store.json`. With two, it rightly refuses to
        // start.
        self.identities.retain(Hit::lies_there);
        for part in [Part::drawn(draw), Part::Batch] {
            if hit.is_none() && (part != Part::Identity || self.identities.is_empty()) {
                hit = damage::turn(
                    broker.data(),
                    part,
                    &self.permanent_queues,
                    draw.rotate_left(32),
                )?;
            }
        }
        match hit {
            Some(hit) => {
                self.recorder.note(&format!("broker {id} is corrupted: {hit}"));
                self.identities.extend((hit.part == Part::Identity).then(|| hit.clone()));
                let (logged, reported) = (log.len(), damage::reports(&log));
                self.damaged = Some(Damaged { broker: id, logged, reported, hit });
            }
            None => self.missed(format!("broker {id} has no data to corrupt yet")),
        }
        Ok(())
    }

    /// Starts the corrupted broker. If it fails to start, reports a violation and continues with an
    /// empty directory.
    pub(super) async fn start_corrupted(&mut self) -> Result<()> {
        let Some(Damaged { broker: id, logged, hit, .. }) = &self.damaged else { return Ok(()) };
        let broker = self.cluster.broker(*id);
        if !broker.is_running() {
            broker.start()?;
        }
        let Err(error) = broker.ready().await else { return Ok(()) };
        if broker.is_running() {
            return Err(error);
        }
        let log = broker.logged()?;
        let last = log.get(*logged..).and_then(|said| said.lines().last()).unwrap_or_default();
        let what = format!("broker {id} does not start after {hit}: {last}");
        self.recorder.broken(Violation::Crashed { what });
        broker.wipe()?;
        broker.start()?;
        // The wipe left no corruption to report.
        self.damaged = None;
        Ok(())
    }

    /// Checks that the restarted broker has reported the corruption, if it affected data.
    pub(super) async fn check_corruption_reported(&mut self) -> Result<()> {
        let Some(Damaged { broker: id, reported, hit, .. }) = self.damaged.take() else {
            return Ok(());
        };
        if !hit.part.is_reported() {
            return Ok(());
        }
        let broker = self.cluster.broker(id);
        let said = eventually("the corruption to be reported", REPORTED_WITHIN, async || {
            damage::ensure_reported(&broker.logged()?, reported)
        });
        if let Err(error) = said.await {
            let what = format!("broker {id} was corrupted ({hit}): {error:#}");
            self.recorder.broken(Violation::Unsaid { what });
        }
        Ok(())
    }

    /// Flips a bit in a running broker's synced data.
    pub(super) fn corrupt_running(&mut self, id: u32, draw: u64) -> Result<()> {
        let broker = self.cluster.broker(id);
        let reported = damage::reports(&broker.logged()?);
        match damage::flip_any_bit(broker.data(), draw)? {
            Some(turned) => {
                self.recorder.note(&format!("a bit of broker {id} is flipped in {turned}"));
                self.damaged_live = Some(LiveDamage { broker: id, reported, turned });
            }
            None => self.missed(format!("broker {id} had no synced data to corrupt")),
        }
        Ok(())
    }

    /// Checks that the flipped bit was found or its segment freed, and that no corrupt data remains
    /// in use.
    pub(super) async fn check_corruption_repaired(&mut self) -> Result<()> {
        let Some(LiveDamage { broker: id, reported, turned }) = self.damaged_live.take() else {
            return Ok(());
        };
        let broker = self.cluster.broker(id);
        let seen = eventually("the flipped bit to be found", FOUND_WITHIN, async || {
            match damage::ensure_reported(&broker.logged()?, reported) {
                Err(_) if !turned.lies_there() => Ok(false),
                said => said.map(|()| true),
            }
        });
        match seen.await {
            Ok(true) => self.recorder.note(&format!("broker {id} found the flipped bit")),
            Ok(false) => self.missed(format!("broker {id} freed the segment with the flipped bit")),
            Err(error) => {
                let what = format!("a bit of broker {id} was flipped in {turned}: {error:#}");
                self.recorder.broken(Violation::Unsaid { what });
                return Ok(());
            }
        }
        let broker = self.cluster.broker(id);
        let mended = eventually("the corruption to be repaired", REBUILT_WITHIN, async || {
            let kept = broker.metric(KEPT_DAMAGED).await?;
            ensure!(kept == 0.0, "{KEPT_DAMAGED} is {kept}");
            let segments = broker.metric(SEGMENTS_DAMAGED).await?;
            if segments > 0.0 {
                // An earlier fault may have made the disk forget that a queue was deleted. The broker
                // keeps such a log for the operator, with any segment in which it is damaged.
                drop_orphaned_logs(&broker.address()).await?;
            }
            ensure!(segments == 0.0, "{SEGMENTS_DAMAGED} is {segments}");
            Ok(())
        });
        if let Err(error) = mended.await {
            let what = format!("a bit of broker {id} was flipped in {turned}: {error:#}");
            self.stuck("all", &what);
        }
        Ok(())
    }
}

async fn drop_orphaned_logs(address: &str) -> Result<()> {
    let mut command = tokio::process::Command::new(bellwether()?);
    command.args([
        "cluster",
        "drop-orphaned-logs",
        "--yes",
        "--timeout",
        "5s",
        "--connect",
        address,
    ]);
    let output = command.kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
