//! The latency of a quiet queue while other queues are busy.

use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use tokio::sync::watch;

use super::produce::Pace;
use super::queues::Queues;
use crate::result::Figures;
use crate::system::Cluster;
use crate::workload::Workload;

const INTERVAL: Duration = Duration::from_millis(10);

/// Probes for `time`. The figures are the probe's, except that the rate is that of the workload
/// `beside` it.
pub async fn run<C: Cluster>(
    cluster: &C,
    workload: Workload,
    beside: Option<&str>,
    time: Duration,
) -> Result<Figures> {
    let quiet = Queues::declare(cluster, workload).await?;
    let Some(beside) = beside else {
        return on_own_thread(quiet.flow(|begun| every_interval(begun + time))).await?;
    };
    let busy = Workload::named(beside).map_err(|error| anyhow!(error))?;
    let (begin, mut end) = watch::channel(None);
    let load = super::flow(cluster, busy, |begun| {
        begin.send_replace(Some(begun + time));
        Pace::Until(begun + time)
    });
    let probe = async {
        let until = end.wait_for(Option::is_some).await?.unwrap_or_else(Instant::now);
        on_own_thread(quiet.flow(|_| every_interval(until))).await?
    };
    let (load, probe) = tokio::try_join!(load, probe)?;
    Ok(Figures { messages_per_second: load.messages_per_second, ..probe })
}

fn every_interval(until: Instant) -> Pace {
    Pace::Every { interval: INTERVAL, until }
}

/// Gives the tasks and sockets that `work` creates a runtime of their own, as another application
/// would have. They would otherwise wait behind the load generator's.
async fn on_own_thread<T>(work: impl Future<Output = T>) -> Result<T> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let handle = runtime.handle().clone();
    let _runtime = Shutdown(Some(runtime));
    let mut work = pin!(work);
    Ok(std::future::poll_fn(|context| {
        let _entered = handle.enter();
        work.as_mut().poll(context)
    })
    .await)
}

/// Ends a runtime without blocking, which is not allowed inside another runtime.
struct Shutdown(Option<tokio::runtime::Runtime>);

impl Drop for Shutdown {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(tokio::runtime::Runtime::shutdown_background);
    }
}
