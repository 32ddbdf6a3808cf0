//! MQTT clients in a load: QoS 1, QoS 2 and retained messages. Most clients drop their socket after
//! a few seconds and move to the next broker, so sessions also move away from frozen brokers.

mod client;
mod publisher;
mod retained;
mod subscriber;
mod workload;

use std::sync::Arc;

use anyhow::Result;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{Load, join};
use crate::amqp::Endpoint;
use crate::checker::{SubscriberKind, Violation};
use crate::mqtt::Connect;
use crate::recorder::Recorder;
use client::Client;
use publisher::Publisher;
use subscriber::Subscriber;
use workload::{PUBLISHERS, Workload};

/// Longer than any fault, and shorter than most wrong clocks are ahead.
const SESSION_EXPIRY_SECONDS: u32 = 1_800;

/// The lagging workload publishes 4 MiB a second, which fills a connection's 64 MiB in 16 s.
const LAGGING_PER_SECOND: u32 = 8;
const LAGGING_BYTES: usize = 256 * 1024;
const LAGGING_SUBSCRIBERS: u32 = 3;
const LAGGING_WINDOW: u16 = 4;

/// The MQTT part of a load. It works with any MQTT 5 broker.
#[derive(Clone, Debug)]
pub struct MqttSpec {
    /// The cluster's current brokers.
    pub endpoints: watch::Receiver<Vec<Endpoint>>,
    /// The rate of each publisher.
    pub per_second: u32,
    pub bytes: usize,
    pub seed: u64,
    /// Adds a workload whose clean subscribers fall behind by more than their brokers keep in memory.
    pub lagging: bool,
}

impl Load {
    /// Adds MQTT clients.
    pub async fn and_mqtt(mut self, spec: &MqttSpec) -> Result<Load> {
        spec.start(&self.recorder, &self.stop_background, &mut self.background).await?;
        Ok(self)
    }
}

impl MqttSpec {
    /// Adds the workloads to `tasks`. After `stop`, they drain, report to `recorder` and end.
    pub async fn start(
        &self,
        recorder: &Arc<Recorder>,
        stop: &CancellationToken,
        tasks: &mut JoinSet<Result<()>>,
    ) -> Result<()> {
        let mut seed = self.seed;
        let mut client = |connect: Connect| {
            seed = seed.wrapping_add(1);
            Client::new(Arc::clone(recorder), self.endpoints.clone(), connect, seed)
        };
        let mut workloads = Vec::new();
        for qos in [1, 2] {
            let name = format!("mqtt-qos{qos}");
            let workload = Arc::new(Workload::new(name, qos, self.per_second, self.bytes));
            workloads.push((start_subscribers(&workload, &mut client).await?, workload));
        }
        if self.lagging {
            let name = "mqtt-lagging".to_owned();
            let workload = Arc::new(Workload::new(name, 1, LAGGING_PER_SECOND, LAGGING_BYTES));
            workloads.push((start_lagging_subscribers(&workload, &mut client), workload));
        }
        for (subscribers, workload) in workloads {
            let mut publishers = JoinSet::new();
            for number in 0..PUBLISHERS {
                let client = client(persistent(&workload, "publisher", number));
                let publisher = Publisher::new(client, Arc::clone(&workload), number);
                publishers.spawn(publisher.run(stop.clone()));
            }
            tasks.spawn(finish(workload, Arc::clone(recorder), publishers, subscribers));
        }
        let writer = client(Connect::clean("mqtt-retained-writer").v5(0));
        let reader = client(Connect::clean("mqtt-retained-reader"));
        tasks.spawn(retained::run(writer, reader, stop.clone()));
        Ok(())
    }
}

/// The persistent sessions have subscribed when this returns.
async fn start_subscribers(
    workload: &Arc<Workload>,
    client: &mut impl FnMut(Connect) -> Client,
) -> Result<JoinSet<()>> {
    let (mut tasks, filter) = (JoinSet::new(), workload.filter());
    let group = workload.history().subscribed("the shared subscription", SubscriberKind::Shared);
    for number in 0..2 {
        let alone = persistent(workload, "subscriber", number);
        let index = workload.history().subscribed(&alone.client_id, SubscriberKind::Persistent);
        let member = persistent(workload, "member", number);
        for (connect, filter, index) in
            [(alone, filter.clone(), index), (member, format!("$share/group/{filter}"), group)]
        {
            let mut client = client(connect);
            client.connect().await?.subscribe(&filter, workload.qos).await?;
            tasks.spawn(Subscriber::new(client, Arc::clone(workload)).run_persistent(index));
        }
    }
    let clean = client(Connect::clean(&format!("{}-clean", workload.name)));
    tasks.spawn(Subscriber::new(clean, Arc::clone(workload)).run_clean());
    Ok(tasks)
}

fn start_lagging_subscribers(
    workload: &Arc<Workload>,
    client: &mut impl FnMut(Connect) -> Client,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for number in 0..LAGGING_SUBSCRIBERS {
        let connect = Connect::clean(&format!("{}-{number}", workload.name));
        let client = client(connect.v5(0).with_window(LAGGING_WINDOW));
        tasks.spawn(Subscriber::new(client, Arc::clone(workload)).lagging().run_clean());
    }
    tasks
}

/// Clients with even numbers speak MQTT 3.1.1, and the others MQTT 5.
fn persistent(workload: &Workload, role: &str, number: u32) -> Connect {
    let connect = Connect::persistent(&format!("{}-{role}-{number}", workload.name));
    if number.is_multiple_of(2) { connect } else { connect.v5(SESSION_EXPIRY_SECONDS) }
}

async fn finish(
    workload: Arc<Workload>,
    recorder: Arc<Recorder>,
    mut publishers: JoinSet<Result<()>>,
    mut subscribers: JoinSet<()>,
) -> Result<()> {
    if let Err(error) = join(&mut publishers).await {
        let what = format!("{error:#}");
        recorder.broken(Violation::Stuck { queue: workload.name.clone(), what });
    }
    workload.drain().await;
    // A subscriber ends only by a panic.
    subscribers.try_join_next().transpose()?;
    subscribers.shutdown().await;
    let history = workload.history();
    history.violations().into_iter().for_each(|violation| recorder.broken(violation));
    recorder.checked(&workload.name, history.checked());
    Ok(())
}
