//! A slow CPU: a process runs only for part of the time, as under an exhausted cgroup quota or on a
//! host that steals its CPU. Signals stand in for the cgroup, which would need root.

use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::broker::Broker;

/// A tenth of the kernel's default quota period.
const QUOTA: Rhythm = Rhythm { runs: Duration::from_millis(10), waits: Duration::from_millis(90) };
const STUTTER: Rhythm =
    Rhythm { runs: Duration::from_millis(2_200), waits: Duration::from_millis(800) };
/// The throttle ends by itself after this long, even if it is never lifted.
const LASTS_MAX: Duration = Duration::from_mins(2);

#[derive(Clone, Copy)]
struct Rhythm {
    runs: Duration,
    waits: Duration,
}

/// Throttles a broker until it is lifted or dropped.
#[derive(Debug)]
pub struct CpuThrottle {
    wanted: SyncSender<()>,
    thread: JoinHandle<Result<()>>,
}

impl CpuThrottle {
    /// Lets the broker run for 10 ms in every 100 ms.
    pub fn start(broker: &Broker) -> Result<CpuThrottle> {
        CpuThrottle::start_with(broker, QUOTA)
    }

    /// Freezes the broker for 0.8 s in every 3 s.
    pub fn stutter(broker: &Broker) -> Result<CpuThrottle> {
        CpuThrottle::start_with(broker, STUTTER)
    }

    fn start_with(broker: &Broker, rhythm: Rhythm) -> Result<CpuThrottle> {
        let pid = Pid::from_raw(broker.process_id()?.try_into()?).context("process id 0")?;
        // Unlike an id, the descriptor never comes to mean another process.
        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let (wanted, lifted) = sync_channel(0);
        let thread =
            std::thread::Builder::new().spawn(move || throttle(&process, rhythm, &lifted))?;
        Ok(CpuThrottle { wanted, thread })
    }

    /// Returns once the broker runs at full speed.
    pub fn lift(self) -> Result<()> {
        drop(self.wanted);
        self.thread.join().map_err(|_| anyhow!("the throttle's thread panicked"))?
    }
}

fn throttle(process: &OwnedFd, rhythm: Rhythm, lifted: &Receiver<()>) -> Result<()> {
    let until = Instant::now() + LASTS_MAX;
    let is_wanted_after = |time| lifted.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    let mut is_wanted = true;
    while is_wanted && is_wanted_after(rhythm.runs) {
        pidfd_send_signal(process, Signal::STOP)?;
        is_wanted = is_wanted_after(rhythm.waits) && Instant::now() < until;
        pidfd_send_signal(process, Signal::CONT)?;
    }
    Ok(())
}
