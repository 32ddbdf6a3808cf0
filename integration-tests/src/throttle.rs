//! A slow CPU: a process runs for a tenth of the time, as under an exhausted cgroup quota. Signals
//! stand in for the cgroup, which would need root.

use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::broker::Broker;

/// Together, these are the kernel's default quota period.
const RUNS: Duration = Duration::from_millis(10);
const WAITS: Duration = Duration::from_millis(90);
/// The throttle ends by itself after this long, even if it is never lifted.
const LASTS_MAX: Duration = Duration::from_secs(120);

/// Throttles a broker until it is lifted or dropped.
#[derive(Debug)]
pub struct CpuThrottle {
    wanted: SyncSender<()>,
    thread: JoinHandle<Result<()>>,
}

impl CpuThrottle {
    pub fn start(broker: &Broker) -> Result<CpuThrottle> {
        let pid = Pid::from_raw(broker.process_id()?.try_into()?).context("process id 0")?;
        // Unlike an id, the descriptor never comes to mean another process.
        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let (wanted, lifted) = sync_channel(0);
        let thread = std::thread::Builder::new().spawn(move || throttle(&process, &lifted))?;
        Ok(CpuThrottle { wanted, thread })
    }

    /// Returns once the broker runs at full speed.
    pub fn lift(self) -> Result<()> {
        drop(self.wanted);
        self.thread.join().map_err(|_| anyhow!("the throttle's thread panicked"))?
    }
}

fn throttle(process: &OwnedFd, lifted: &Receiver<()>) -> Result<()> {
    let until = Instant::now() + LASTS_MAX;
    let is_wanted_after = |time| lifted.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    let mut is_wanted = true;
    while is_wanted && is_wanted_after(RUNS) {
        pidfd_send_signal(process, Signal::STOP)?;
        is_wanted = is_wanted_after(WAITS) && Instant::now() < until;
        pidfd_send_signal(process, Signal::CONT)?;
    }
    Ok(())
}
