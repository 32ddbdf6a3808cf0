//! Disks that have rotted: whether the broker notices, says so, and has what was damaged from the others.

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_integration_tests::checker::Violation;
use bellwether_integration_tests::damage::{self, Hit, Part, Turned};
use bellwether_integration_tests::eventually::eventually;

use super::Injector;
use super::disks::SAID_WITHIN;

/// The scrub begins a pass every 15 s at most, and gives way to a disk that is busy.
const FOUND_WITHIN: Duration = Duration::from_secs(90);
/// A copy that was given up is fetched anew within this, under load.
const FETCHED_WITHIN: Duration = Duration::from_secs(60);
/// Copies that are damaged and used all the same.
const KEPT_DAMAGED: &str = "bellwether_damaged_copies_kept";
/// Segments that are kept because a copy is damaged.
const SEGMENTS_DAMAGED: &str = "bellwether_journal_segments_damaged";

/// What was done to a broker that was down.
pub(super) struct Damaged {
    broker: u32,
    /// How long its log was, and how often it had reported damage.
    logged: usize,
    reported: usize,
    hit: Hit,
}

/// A bit that was turned under a broker that runs.
pub(super) struct LiveDamage {
    broker: u32,
    /// How often it had reported damage before.
    reported: usize,
    turned: Turned,
}

impl Injector {
    /// Kills it, and turns a bit somewhere in its data folder.
    pub(super) fn turn_a_bit(&mut self, id: u32, draw: u64) -> Result<()> {
        let broker = self.cluster.broker(id);
        broker.kill()?;
        let log = broker.logged()?;
        // Where there is no such part yet, a batch.
        let mut hit = None;
        // One bit of an identity is turned back; with two the broker is right not to start.
        self.identities.retain(Hit::lies_there);
        for part in [Part::drawn(draw), Part::Batch] {
            if hit.is_none() && (part != Part::Identity || self.identities.is_empty()) {
                hit = damage::turn(broker.data(), part, &self.staying, draw.rotate_left(32))?;
            }
        }
        match hit {
            Some(hit) => {
                self.recorder.note(&format!("broker {id} is damaged: {hit}"));
                self.identities.extend((hit.part == Part::Identity).then(|| hit.clone()));
                let (logged, reported) = (log.len(), damage::reports(&log));
                self.damaged = Some(Damaged { broker: id, logged, reported, hit });
            }
            None => self.missed(format!("broker {id} has nothing to damage yet")),
        }
        Ok(())
    }

    /// It has to start. If it does not, that is a violation, and the run goes on with an empty folder.
    pub(super) async fn damaged_starts(&mut self) -> Result<()> {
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
        // Nothing of it is left to be reported.
        self.damaged = None;
        Ok(())
    }

    /// Who was damaged, and is up again, has noticed it, if there was anything to lose.
    pub(super) async fn damage_is_reported(&mut self) -> Result<()> {
        let Some(Damaged { broker: id, reported, hit, .. }) = self.damaged.take() else {
            return Ok(());
        };
        if !hit.part.is_reported() {
            return Ok(());
        }
        let broker = self.cluster.broker(id);
        let said = eventually("damage to be reported", SAID_WITHIN, async || {
            damage::ensure_reported(&broker.logged()?, reported)
        });
        if let Err(error) = said.await {
            let what = format!("broker {id} was damaged ({hit}), and {error:#}");
            self.recorder.broken(Violation::Unsaid { what });
        }
        Ok(())
    }

    /// Turns a bit of what it had synced while it runs.
    pub(super) fn turn_a_bit_live(&mut self, id: u32, draw: u64) -> Result<()> {
        let broker = self.cluster.broker(id);
        let reported = damage::reports(&broker.logged()?);
        match damage::turn_any_bit(broker.data(), draw)? {
            Some(turned) => {
                self.recorder.note(&format!("a bit of broker {id} is turned in {turned}"));
                self.damaged_live = Some(LiveDamage { broker: id, reported, turned });
            }
            None => self.missed(format!("broker {id} had nothing synced to turn a bit of")),
        }
        Ok(())
    }

    /// It was found, or let go of with its segment before anybody looked, and nothing that is damaged is in use.
    pub(super) async fn live_damage_is_mended(&mut self) -> Result<()> {
        let Some(LiveDamage { broker: id, reported, turned }) = self.damaged_live.take() else {
            return Ok(());
        };
        let broker = self.cluster.broker(id);
        let seen = eventually("a turned bit to be found", FOUND_WITHIN, async || {
            match damage::ensure_reported(&broker.logged()?, reported) {
                Err(_) if !turned.lies_there() => Ok(false),
                said => said.map(|()| true),
            }
        });
        match seen.await {
            Ok(true) => self.recorder.note(&format!("the bit of broker {id} is found")),
            Ok(false) => self.missed(format!("the bit of broker {id} is gone with its segment")),
            Err(error) => {
                let what = format!("a bit of broker {id} was turned in {turned}, and {error:#}");
                self.recorder.broken(Violation::Unsaid { what });
                return Ok(());
            }
        }
        let broker = self.cluster.broker(id);
        let mended = eventually("damage to be mended", FETCHED_WITHIN, async || {
            for name in [KEPT_DAMAGED, SEGMENTS_DAMAGED] {
                let seen = broker.metric(name).await?;
                ensure!(seen == 0.0, "{name} is {seen}");
            }
            Ok(())
        });
        if let Err(error) = mended.await {
            let what = format!("a bit of broker {id} was turned in {turned}, and {error:#}");
            self.stuck("all", &what);
        }
        Ok(())
    }
}
