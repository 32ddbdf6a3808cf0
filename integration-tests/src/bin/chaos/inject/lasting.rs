//! Faults with a separate start and end, which can overlap.

use anyhow::{Result, bail};
use bellwether_client::Drain;
use bellwether_integration_tests::faults::{Fault, FaultKind, Injection};

use super::Injector;
use super::cpu::BusyThreads;

impl Injector {
    /// Runs a fault and any overlapping one until both have ended.
    pub(super) async fn execute(&mut self, fault: &Fault) -> Result<()> {
        let first = fault.first;
        if !first.kind.lasts() && first.kind != FaultKind::Drain {
            return self.run_one_step(first, fault.lasts).await;
        }
        let rest = tokio::time::sleep(fault.lasts);
        if first.kind == FaultKind::Drain {
            let id = self.id(first.victim);
            self.drain(id, Some(Drain::Copies)).await?;
        } else {
            self.begin(first)?;
        }
        if let Some(second) = fault.meanwhile {
            tokio::time::sleep(fault.lasts / 3).await;
            self.begin(second)?;
        }
        rest.await;
        // End both before waiting for any broker, which cannot become ready without the ensemble.
        if let Some(second) = fault.meanwhile {
            self.end(second).await?;
        }
        if first.kind == FaultKind::Drain {
            self.cluster.start_brokers().await?;
            let id = self.id(first.victim);
            self.drain(id, None).await?;
        } else {
            self.end(first).await?;
        }
        self.cluster.ensemble().start_all().await?;
        self.start_corrupted().await?;
        self.cluster.start_brokers().await?;
        self.check_corruption_reported().await?;
        self.check_corruption_repaired().await
    }

    fn begin(&mut self, injection: Injection) -> Result<()> {
        let id = self.id(injection.victim);
        match injection.kind {
            FaultKind::Kill => self.cluster.broker(id).kill(),
            FaultKind::Pause => self.cluster.broker(id).pause(),
            FaultKind::ZkKill => self.cluster.ensemble().kill(injection.victim),
            FaultKind::ZkAll => self.cluster.ensemble().kill_all(),
            FaultKind::Wipe => {
                self.cluster.broker(id).kill()?;
                self.cluster.broker(id).wipe()
            }
            FaultKind::DiskSlow => self.cluster.broker(id).disk_stalls(),
            FaultKind::DiskFull => self.fill_the_disk(id),
            FaultKind::FsyncError => self.let_syncs_fail(id),
            FaultKind::Corrupt => self.corrupt_stopped(id, injection.draw),
            FaultKind::CorruptLive => self.corrupt_running(id, injection.draw),
            FaultKind::Partition => self.partition(injection),
            FaultKind::SlowLink => self.slow_down(injection),
            FaultKind::ClockJump => self.set_the_clock(id, injection.draw),
            FaultKind::Starve => {
                self.busy_threads = Some(BusyThreads::start()?);
                Ok(())
            }
            kind => bail!("{kind} is not a lasting fault"),
        }
    }

    async fn end(&mut self, injection: Injection) -> Result<()> {
        let id = self.id(injection.victim);
        match injection.kind {
            FaultKind::Kill | FaultKind::Wipe | FaultKind::Corrupt => {
                self.cluster.broker(id).start()
            }
            // The broker is still running. The fault ends when it finds the flipped bit.
            FaultKind::CorruptLive => Ok(()),
            FaultKind::Pause => self.cluster.broker(id).resume(),
            FaultKind::ZkKill => self.cluster.ensemble().launch(injection.victim),
            FaultKind::ZkAll => self.cluster.ensemble().start_all().await,
            FaultKind::DiskSlow => self.cluster.broker(id).disk_is_well(),
            FaultKind::DiskFull => self.empty_the_disk(id).await,
            FaultKind::FsyncError => self.recover_from_sync_errors(id).await,
            FaultKind::Partition => self.heal_partitions(),
            FaultKind::SlowLink => self.speed_up(),
            FaultKind::ClockJump => self.reset_the_clock(id),
            FaultKind::Starve => {
                self.busy_threads = None;
                Ok(())
            }
            kind => bail!("{kind} is not a lasting fault"),
        }
    }
}
