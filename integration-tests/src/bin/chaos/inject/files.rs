//! Faults that truncate, remove or revert one broker's files. No checksum reveals them, and the
//! checker excuses nothing for them (G1, G3).

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::damage::files::{JournalMark, copy_directory, remove_one};
use bellwether_integration_tests::faults::{FaultKind, FileDamage, Injection};
use bellwether_integration_tests::recorder::Impairment;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::Injector;

/// With fewer brokers, an ISR may have only the damaged member.
const BROKERS_MIN: usize = 3;
/// The refusal of a broker whose `store.json` is gone.
const NO_IDENTITY: &str = "no store.json";

/// What a fault needs from the time before the kill.
enum Prepared {
    Truncate(JournalMark),
    Remove,
    Revert(PathBuf),
}

impl Injector {
    /// The broker writes the data to lose for `lasts`.
    pub(super) async fn damage_files(
        &mut self,
        injection: Injection,
        damage: FileDamage,
        lasts: Duration,
    ) -> Result<()> {
        if self.cluster.brokers().len() < BROKERS_MIN {
            self.missed(format!("{} needs {BROKERS_MIN} brokers", injection.kind));
            return Ok(());
        }
        let (id, mut random) = (self.id(injection.victim), StdRng::seed_from_u64(injection.draw));
        let prepared = self.prepare(id, damage, &mut random)?;
        tokio::time::sleep(lasts).await;
        self.all_in_sync().await?;
        self.whole().await?;
        if matches!(injection.kind, FaultKind::FilesAllDown(_)) {
            self.cluster.kill_all()?;
        } else {
            self.cluster.broker(id).kill()?;
        }
        match self.apply(id, &prepared, random.random())? {
            Some(what) => self.recorder.note(&format!("broker {id}: {what}")),
            None => self.missed(format!("broker {id} had no synced data to lose")),
        }
        self.start_in_drawn_order(id, &mut random).await?;
        self.await_start(id).await?;
        self.all_in_sync().await
    }

    fn prepare(&mut self, id: u32, damage: FileDamage, random: &mut StdRng) -> Result<Prepared> {
        let copy = self.cluster.folder().join(format!("earlier-{id}"));
        // The copy of an earlier fault may predate deleted queues, a rebuild or the store id.
        let reuses_copy = random.random_bool(0.5) && copy.exists();
        match damage {
            FileDamage::Truncate => {
                self.while_paused(id, JournalMark::read).map(Prepared::Truncate)
            }
            FileDamage::Remove => Ok(Prepared::Remove),
            FileDamage::Revert => {
                if !reuses_copy {
                    self.recorder.note(&format!("the directory of broker {id} is copied"));
                    self.while_paused(id, |data| copy_directory(data, &copy))?;
                }
                Ok(Prepared::Revert(copy))
            }
        }
    }

    /// Reads a running broker's directory in one state, as a disk snapshot does.
    fn while_paused<T>(
        &mut self,
        id: u32,
        read: impl FnOnce(&std::path::Path) -> Result<T>,
    ) -> Result<T> {
        self.record_impaired(Impairment::Delayed, |broker| broker == id);
        let broker = self.cluster.broker(id);
        broker.pause()?;
        let result = tokio::task::block_in_place(|| read(broker.data()));
        broker.resume()?;
        result
    }

    /// Damages the stopped broker's files, and says how.
    fn apply(&mut self, id: u32, prepared: &Prepared, draw: u64) -> Result<Option<String>> {
        let data = self.cluster.broker(id).data();
        tokio::task::block_in_place(|| match prepared {
            Prepared::Truncate(mark) => mark.cut_back(data, draw),
            Prepared::Remove => Ok(remove_one(data, draw)?.map(|it| format!("{it} is removed"))),
            Prepared::Revert(copy) => {
                copy_directory(copy, data)?;
                Ok(Some("the directory is reverted to its last copy".to_owned()))
            }
        })
    }

    /// Starts the stopped brokers. In most draws the damaged one is first, and stays alone until
    /// the old sessions have expired and it could have won every election.
    async fn start_in_drawn_order(&mut self, damaged: u32, random: &mut StdRng) -> Result<()> {
        let stopped = self.cluster.brokers().iter().filter(|broker| !broker.is_running());
        let mut order = Vec::from_iter(stopped.map(|broker| broker.id()));
        order.shuffle(random);
        if random.random_bool(0.6) {
            order.sort_by_key(|id| *id != damaged);
        }
        for (place, id) in order.into_iter().enumerate() {
            let wait_ms = if place == 1 { 2_000..=6_000 } else { 0..=2_000 };
            tokio::time::sleep(Duration::from_millis(random.random_range(wait_ms))).await;
            self.recorder.note(&format!("broker {id} starts"));
            self.cluster.broker(id).start()?;
        }
        Ok(())
    }

    /// Waits for all brokers. The damaged one may refuse to start only without its `store.json`,
    /// and then gets an empty directory, as its error advises.
    async fn await_start(&mut self, damaged: u32) -> Result<()> {
        let broker = self.cluster.broker(damaged);
        if let Err(error) = broker.ready().await {
            let has_identity = broker.data().join("store.json").exists();
            if broker.is_running() || has_identity || !broker.tail().contains(NO_IDENTITY) {
                return Err(error);
            }
            broker.wipe()?;
        }
        self.cluster.start_brokers().await
    }

    /// Waits until every broker has all its replicas in sync, also those of queues that the
    /// scenario does not list. The next damage is then again the only one.
    async fn all_in_sync(&mut self) -> Result<()> {
        for place in 0..self.cluster.brokers().len() {
            if let Err(error) = self.cluster.brokers()[place].in_sync().await {
                // Further damage would exceed the guarantee, so the run ends here.
                self.stuck("all", &format!("{error:#}"));
                return Err(error);
            }
        }
        Ok(())
    }
}
