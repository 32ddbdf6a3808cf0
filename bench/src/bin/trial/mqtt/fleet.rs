//! A child process that holds a range of devices. It exchanges lines of JSON with its parent: a
//! [`Plan`] for [`Subscribed`], then the victim's index for a [`Failover`]. It ends with its input.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::mqtt::{Connection, Packet};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout_at};

use super::client::{self, CONNECTING_MAX};
use super::device::{Device, Network};

/// The time from the first publish to the kill.
pub const KILL_AFTER: Duration = Duration::from_secs(1);
/// In a round of 5 s, each device is sent one message.
const BATCHES_PER_ROUND: usize = 50;
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
const DRAINED_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug, Deserialize, Serialize)]
pub struct Plan {
    pub endpoints: Vec<Endpoint>,
    pub spare: Option<Endpoint>,
    pub numbers: Range<usize>,
    /// The time allowed for subscribing, and again for resuming.
    pub limit: Duration,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Subscribed {
    pub clients: usize,
    pub failed_attempts: usize,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Failover {
    clients: usize,
    /// The clients of the killed broker, and those of them that found their session elsewhere.
    displaced: usize,
    resumed: usize,
    /// From the kill until the last one had resumed.
    seconds: f64,
    /// Connections that a surviving broker closed.
    others_disconnected: usize,
    acknowledged: u32,
    /// Acknowledged messages that did not arrive.
    missing: u32,
}

pub async fn run() -> Result<()> {
    let mut orders = BufReader::new(tokio::io::stdin()).lines();
    let plan: Plan = serde_json::from_str(&orders.next_line().await?.context("no plan")?)?;
    let (subscribed, devices) = subscribe(&plan).await?;
    println!("{}", serde_json::to_string(&subscribed)?);
    if let Some(victim) = orders.next_line().await? {
        let failover = fail_over(&plan, &devices, victim.parse()?).await;
        println!("{}", serde_json::to_string(&failover)?);
        // Leaving now would disturb the other processes' measurements.
        orders.next_line().await?;
    }
    Ok(())
}

async fn subscribe(plan: &Plan) -> Result<(Subscribed, Vec<Arc<Device>>)> {
    let connecting = Semaphore::new(CONNECTING_MAX);
    let network = Arc::new(Network {
        endpoints: plan.endpoints.clone(),
        spare: plan.spare.clone(),
        connecting,
    });
    let (deadline, mut tasks) = (Instant::now() + plan.limit, JoinSet::new());
    for number in plan.numbers.clone() {
        let device = Arc::new(Device::new(number, Arc::clone(&network)));
        tasks.spawn(async move { (timeout_at(deadline, device.subscribe()).await.ok(), device) });
    }
    let (mut devices, mut failed_attempts) = (Vec::new(), 0);
    while let Some(ended) = tasks.join_next().await {
        let (connection, device) = ended?;
        failed_attempts += device.state().failed_attempts;
        if let Some(connection) = connection {
            tokio::spawn(Arc::clone(&device).run(connection));
            devices.push(device);
        }
    }
    Ok((Subscribed { clients: devices.len(), failed_attempts }, devices))
}

/// Publishes through a survivor until the displaced devices are back, and counts what arrives.
async fn fail_over(plan: &Plan, devices: &[Arc<Device>], victim: usize) -> Failover {
    let killed_at = Instant::now() + KILL_AFTER;
    let count = || Failover::count(devices, victim, killed_at);
    let survivor = &plan.endpoints[(victim + 1) % plan.endpoints.len()];
    let publish = async {
        let mut publisher = client::connect(survivor, "control", plan.numbers.start, false).await?;
        for round in 0..u64::from(u64::BITS) {
            publish_round(&mut publisher, devices, round).await?;
            let so_far = count();
            if so_far.resumed == so_far.displaced {
                break;
            }
        }
        anyhow::Ok(())
    };
    // At the time limit, the counts show what is left.
    let failure = timeout_at(killed_at + plan.limit, publish).await.ok().and_then(Result::err);
    let deadline = Instant::now() + DRAINED_WITHIN;
    while count().missing > 0 && Instant::now() < deadline {
        sleep(BATCH_INTERVAL).await;
    }
    let mut failover = count();
    if let Some(error) = failure {
        eprintln!("a publisher failed: {error:#}");
        failover.others_disconnected += 1;
    }
    failover
}

async fn publish_round(to: &mut Connection, devices: &[Arc<Device>], round: u64) -> Result<()> {
    let mut pace = interval(BATCH_INTERVAL);
    for first in 0..BATCHES_PER_ROUND {
        pace.tick().await;
        let batch = devices.iter().skip(first).step_by(BATCHES_PER_ROUND);
        let sent: Vec<_> = batch.map(|it| (client::send(to, &it.topic(), round), it)).collect();
        for _ in &sent {
            let packet = to.packet().await?;
            let Packet::Ack { id, reason, .. } = packet else { bail!("received {packet:?}") };
            let (_, device) = sent.iter().find(|it| it.0 == id).context("an unknown packet id")?;
            device.state().acknowledged |= u64::from(reason < 0x80) << round;
        }
    }
    Ok(())
}

impl Failover {
    pub fn is_complete(&self) -> bool {
        let is_undisturbed = self.missing == 0 && self.others_disconnected == 0;
        is_undisturbed && self.resumed == self.displaced && self.acknowledged > 0
    }

    pub fn include(&mut self, other: &Failover) {
        self.clients += other.clients;
        self.displaced += other.displaced;
        self.resumed += other.resumed;
        self.seconds = self.seconds.max(other.seconds);
        self.others_disconnected += other.others_disconnected;
        self.acknowledged += other.acknowledged;
        self.missing += other.missing;
    }

    fn count(devices: &[Arc<Device>], victim: usize, killed_at: Instant) -> Failover {
        let mut total = Failover::default();
        for device in devices {
            let (state, is_displaced) = (device.state(), device.home() == victim);
            let resumed_at = state.resumed_at.filter(|_| is_displaced);
            total.include(&Failover {
                clients: 1,
                displaced: usize::from(is_displaced),
                resumed: usize::from(resumed_at.is_some()),
                seconds: resumed_at.map_or(0.0, |at| (at - killed_at).as_secs_f64()),
                others_disconnected: state.disconnects.saturating_sub(usize::from(is_displaced)),
                acknowledged: state.acknowledged.count_ones(),
                missing: (state.acknowledged & !state.received).count_ones(),
            });
        }
        total
    }
}

impl fmt::Display for Failover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failover { clients, displaced, resumed, seconds, acknowledged, missing, .. } = self;
        write!(
            f,
            "{displaced} of {clients} clients lost their broker: {resumed} resumed in \
             {seconds:.1} s; {missing} of {acknowledged} acknowledged messages missing; {} other \
             connections closed",
            self.others_disconnected
        )
    }
}
