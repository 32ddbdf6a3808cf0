//! Faults with a separate start and end, which can overlap.

use std::time::Duration;

use anyhow::{Result, bail};
use bellwether_client::admin::Drain;
use bellwether_integration_tests::checker::Violation;
use bellwether_integration_tests::faults::{Fault, FaultKind, Injection, PROGRESS_WITHIN};
use bellwether_integration_tests::recorder::Impairment;
use bellwether_integration_tests::throttle::CpuThrottle;

use super::Injector;
use super::clocks::READING_LASTS;
use super::cpu::BusyThreads;

/// The delays of a degraded disk or link: from near `slow-broker-threshold` to near `lag-limit`.
const DELAYS_MS: [u64; 4] = [30, 100, 200, 400];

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
        if fault.requires_progress() {
            self.check_progress(fault);
        }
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
        if fault.injections().any(|injection| injection.kind.sets_a_clock()) {
            // The next wrong clock must again be the only one.
            tokio::time::sleep(READING_LASTS).await;
        }
        self.check_corruption_reported().await?;
        self.check_corruption_repaired().await
    }

    /// Checks G18 at the end of a fault, before it is healed.
    fn check_progress(&self, fault: &Fault) {
        let gaps = self.recorder.gaps();
        for (what, gap) in [("confirm", gaps.confirms), ("delivery", gaps.deliveries)] {
            if gap > PROGRESS_WITHIN {
                let what = format!("during {fault}, a client had no {what} for {gap:.1?}");
                self.recorder.broken(Violation::NoProgress { what });
            }
        }
    }

    fn begin(&mut self, injection: Injection) -> Result<()> {
        let id = self.id(injection.victim);
        self.record_impaired(Impairment::Delayed, |broker| match injection.kind {
            FaultKind::Pause | FaultKind::DegradedCpu | FaultKind::Stutter => broker == id,
            kind => matches!(kind, FaultKind::ZkAll | FaultKind::DegradedLinks | FaultKind::Starve),
        });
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
            FaultKind::ClockJump => self.jump_the_clock(id, injection.draw),
            FaultKind::WrongClock => self.restart_with_a_wrong_clock(id, injection.draw),
            FaultKind::DegradedDisk => {
                let delay = self.draw_delay(injection);
                self.cluster.broker(id).disk_takes(delay)
            }
            FaultKind::DegradedCpu => {
                self.throttles.insert(id, CpuThrottle::start(self.cluster.broker(id))?);
                Ok(())
            }
            FaultKind::Stutter => {
                self.throttles.insert(id, CpuThrottle::stutter(self.cluster.broker(id))?);
                Ok(())
            }
            FaultKind::BlackHole => self.drop_large_packets(injection),
            FaultKind::HungReads => self.cluster.broker(id).reads_hang(),
            FaultKind::DegradedLinks => {
                self.cluster.network()?.delay(id, self.draw_delay(injection));
                Ok(())
            }
            FaultKind::Starve => {
                self.busy_threads = Some(BusyThreads::start()?);
                Ok(())
            }
            kind => bail!("{kind} is not a lasting fault"),
        }
    }

    fn draw_delay(&self, injection: Injection) -> Duration {
        let delay = Duration::from_millis(DELAYS_MS[injection.draw as usize % DELAYS_MS.len()]);
        self.recorder.note(&format!("{injection} adds {delay:?}"));
        delay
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
            FaultKind::DiskSlow | FaultKind::DegradedDisk => self.cluster.broker(id).disk_is_well(),
            FaultKind::DiskFull => self.empty_the_disk(id).await,
            FaultKind::FsyncError => self.recover_from_sync_errors(id).await,
            FaultKind::Partition => self.heal_partitions(),
            FaultKind::SlowLink | FaultKind::DegradedLinks => self.speed_up(),
            FaultKind::ClockJump | FaultKind::WrongClock => self.cluster.broker(id).reset_clock(),
            FaultKind::DegradedCpu | FaultKind::Stutter => {
                self.throttles.remove(&id).map_or(Ok(()), CpuThrottle::lift)
            }
            FaultKind::BlackHole => self.pass_large_packets(),
            FaultKind::HungReads => self.cluster.broker(id).reads_return(),
            FaultKind::Starve => {
                self.busy_threads = None;
                Ok(())
            }
            kind => bail!("{kind} is not a lasting fault"),
        }
    }
}
