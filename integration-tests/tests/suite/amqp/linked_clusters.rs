//! Links between two clusters lose, repeat and reorder nothing (G19).

use anyhow::{Context, Result, ensure};
use bellwether_amqp::{BasicProperties, Method, Table};
use bellwether_client::admin::{Component, Parameter};
use bellwether_integration_tests::amqp::{Event, PASSWORD, Route, USER};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::damage::files::copy_directory;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::network::Link;
use bellwether_protocol::client::stats::{LinkState, LinkStats};
use serde_json::{Value, json};

use super::{TIMEOUT, body, connect, publish, setup, start, table};

const EXCHANGE: &str = "all";
const ROUND: u32 = 600;

/// The target runs the links, and reaches each of the source's brokers through a proxy.
struct Sites {
    source: Cluster,
    target: Cluster,
    proxies: Vec<Link>,
    /// The names of the links, and of their queues on both sides.
    queues: Vec<&'static str>,
    published: u32,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Cut,
    KillSource(u32),
    KillTarget(u32),
}

impl Sites {
    async fn start() -> Result<Sites> {
        let (mut source, target) = tokio::try_join!(start(), start())?;
        connect(&mut source, 1).await?.declare_exchange(EXCHANGE, "fanout").await?;
        let mut proxies = Vec::new();
        for broker in source.brokers() {
            let address: std::net::SocketAddr = broker.amqp_endpoint().address.parse()?;
            proxies.push(Link::to(address.port())?);
        }
        Ok(Sites { source, target, proxies, queues: Vec::new(), published: 0 })
    }

    /// Adds a shovel from a new queue with these arguments, or without any from the exchange.
    async fn link(&mut self, queue: &'static str, arguments: Option<Value>) -> Result<()> {
        let uri =
            |to: &Link| format!("amqp://{USER}:{PASSWORD}@127.0.0.1:{}?heartbeat=2", to.port());
        let uris: Vec<_> = self.proxies.iter().map(uri).collect();
        let mut shovel = json!({ "src-uri": uris, "dest-uri": "amqp://", "reconnect-delay": 1 });
        shovel["dest-queue"] = queue.into();
        if let Some(arguments) = arguments {
            let mut connection = connect(&mut self.source, 1).await?;
            connection.declare_queue(queue, table(&arguments)).await?;
            connection.bind(EXCHANGE, queue, "").await?;
            shovel["src-queue"] = queue.into();
        } else {
            shovel["src-exchange"] = EXCHANGE.into();
        }
        connect(&mut self.target, 1).await?.declare_queue(queue, Table::default()).await?;
        let parameter = Parameter::new(Component::Shovel, queue.parse()?, shovel.to_string());
        self.target.driver().await?.client().put_parameter(parameter).await?;
        self.queues.push(queue);
        Ok(())
    }

    /// Publishes the next numbers. Every third has a higher priority.
    async fn publish(&mut self, broker: u32) -> Result<()> {
        let mut connection = connect(&mut self.source, broker).await?;
        for number in self.published..self.published + ROUND {
            let priority = Some(u8::from(number % 3 == 0));
            let properties = BasicProperties { priority, ..BasicProperties::default() };
            connection.publish(
                &Route::new(EXCHANGE, ""),
                &properties,
                number.to_string().as_bytes(),
            );
        }
        self.published += ROUND;
        loop {
            let event = connection.expect_event().await?;
            let Event::Method(Method::BasicAck { delivery_tag, .. }) = event else {
                anyhow::bail!("a publish was answered with {event:?}");
            };
            if delivery_tag == u64::from(ROUND) {
                return connection.close().await;
            }
        }
    }

    async fn publish_with_priority(&mut self, count: u32, priority: u8) -> Result<()> {
        let mut connection = connect(&mut self.source, 1).await?;
        let route = Route::new(EXCHANGE, "");
        let properties = BasicProperties { priority: Some(priority), ..BasicProperties::default() };
        for number in self.published..self.published + count {
            connection
                .publish_confirmed(&route, &properties, number.to_string().as_bytes())
                .await?;
        }
        self.published += count;
        connection.close().await
    }

    fn hold_acks(&self, held: bool) {
        self.proxies.iter().for_each(|proxy| proxy.change(|lanes| lanes.there.held = held));
    }

    /// Waits until `holds` for each link and the messages that its target queue still lacks.
    async fn until(&mut self, what: &str, holds: impl Fn(&LinkStats, u32) -> bool) -> Result<()> {
        let driver = self.target.driver().await?;
        eventually(what, TIMEOUT, async || {
            let links = driver.client().links(None).await?;
            for queue in &self.queues {
                let link =
                    links.iter().find(|link| link.name.as_str() == *queue).context("no link")?;
                let stored = driver.client().describe(*queue).await?.counts.enqueued as u32;
                ensure!(holds(link, self.published.saturating_sub(stored)), "{stored}: {link:?}");
            }
            Ok(())
        })
        .await
    }

    async fn until_moved(&mut self) -> Result<()> {
        self.until("the links to move everything exactly once", |link, missing| {
            let activity = link.activity.as_ref();
            let activity = activity.map(|it| (it.exactly_once, it.pending, it.possible_duplicates));
            (link.state, missing, activity) == (LinkState::Running, 0, Some((true, 0, 0)))
        })
        .await
    }

    /// Injects a fault while the target has stored messages whose acks have not reached the source.
    async fn survive(&mut self, fault: Fault) -> Result<()> {
        self.hold_acks(true);
        self.publish(1).await?;
        let is_down = |link: &LinkStats| link.state != LinkState::Running;
        self.until("unacked messages", |link, missing| missing < ROUND || is_down(link)).await?;
        match fault {
            Fault::Cut => self.until("the cut to be noticed", |link, _| is_down(link)).await?,
            Fault::KillSource(broker) => self.source.broker(broker).kill()?,
            Fault::KillTarget(broker) => self.target.broker(broker).kill()?,
        }
        self.publish(if let Fault::KillSource(1) = fault { 2 } else { 1 }).await?;
        self.hold_acks(false);
        self.until_moved().await?;
        restart(&mut self.source, &["plain", "priorities", "stream"]).await?;
        restart(&mut self.target, &self.queues).await?;
        self.until_moved().await
    }

    async fn received(&mut self, queue: &str) -> Result<Vec<u32>> {
        let (mut connection, mut numbers) = (connect(&mut self.target, 1).await?, Vec::new());
        let count = connection.queue_status(queue).await?.messages;
        connection.consume_without_acks(queue).await?;
        for _ in 0..count {
            numbers.push(body(&connection.expect_message().await?).parse()?);
        }
        Ok(numbers)
    }
}

async fn restart(cluster: &mut Cluster, queues: &[&str]) -> Result<()> {
    for broker in cluster.brokers().iter_mut().filter(|broker| !broker.is_running()) {
        broker.start()?;
        broker.ready().await?;
    }
    cluster.whole(queues).await
}

fn by_priority(numbers: impl IntoIterator<Item = u32>) -> (Vec<u32>, Vec<u32>) {
    numbers.into_iter().partition(|number| number % 3 == 0)
}

#[tokio::test(flavor = "multi_thread")]
async fn links_survive_a_cut_and_the_death_of_every_broker_on_both_sides() -> Result<()> {
    let mut sites = Sites::start().await?;
    sites.link("plain", Some(json!({}))).await?;
    // One counted requeue would drop a message of this queue.
    sites
        .link("priorities", Some(json!({ "x-queue-type": "quorum", "x-delivery-limit": 0 })))
        .await?;
    sites.link("stream", Some(json!({ "x-queue-type": "stream" }))).await?;
    sites.link("tapped", None).await?;
    sites.until_moved().await?;

    let kills = (1..=3).flat_map(|broker| [Fault::KillSource(broker), Fault::KillTarget(broker)]);
    let mut deduplicated = 0.0;
    for fault in [Fault::Cut].into_iter().chain(kills) {
        sites.survive(fault).await.with_context(|| format!("{fault:?}"))?;
        for broker in sites.target.brokers() {
            deduplicated += broker.metric("bellwether_duplicate_messages_total").await?;
        }
    }

    assert!(deduplicated > 0.0, "no fault made a link resend");
    let all = 0..sites.published;
    for queue in ["plain", "stream", "tapped"] {
        assert_eq!(sites.received(queue).await?, Vec::from_iter(all.clone()), "{queue}");
    }
    assert_eq!(by_priority(sites.received("priorities").await?), by_priority(all));
    assert_eq!((sites.source.crashes()?, sites.target.crashes()?), (vec![], vec![]));
    Ok(())
}

/// Another broker may know a binding for it, so the link must keep the message.
#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_zookeeper_does_not_drop_a_links_unroutable_message() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { shared_zookeeper: false, ..setup() }).await?;
    let upstream = json!({ "uri": "amqp://" }).to_string();
    let upstream = Parameter::new(Component::Upstream, "unused".parse()?, upstream);
    cluster.driver().await?.client().put_parameter(upstream).await?;
    let mut link = connect(&mut cluster, 1).await?;
    link.declare_exchange(EXCHANGE, "fanout").await?;
    eventually("the link class", TIMEOUT, async || {
        let reply = link.call(&Method::LinkSelect { name: "test".to_owned() }).await?;
        ensure!(matches!(reply, Event::Method(Method::LinkSelectOk { enabled: true })));
        Ok(())
    })
    .await?;
    publish(&mut link, EXCHANGE, "", "dropped").await?;

    cluster.ensemble().kill_all()?;
    eventually("a refusal", TIMEOUT, async || {
        link.publish(&Route::new(EXCHANGE, ""), &BasicProperties::default(), b"held");
        let event = link.expect_event().await?;
        ensure!(matches!(event, Event::Method(Method::LinkRefused { .. })), "{event:?}");
        Ok(())
    })
    .await?;
    assert!(matches!(link.expect_event().await?, Event::Method(Method::BasicNack { .. })));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_federated_exchange_reconnects_without_zookeeper() -> Result<()> {
    let own = Cluster::start_with(Setup { shared_zookeeper: false, ..setup() });
    let (mut source, mut target) = tokio::try_join!(start(), own)?;
    let mut consumer = connect(&mut target, 1).await?;
    consumer.declare_exchange(EXCHANGE, "fanout").await?;
    consumer.declare_queue("events", Table::default()).await?;
    consumer.bind(EXCHANGE, "events", "").await?;
    consumer.consume_without_acks("events").await?;
    let address: std::net::SocketAddr = source.broker(1).amqp_endpoint().address.parse()?;
    let (proxy, driver) = (Link::to(address.port())?, target.driver().await?);
    let uri = format!("amqp://{USER}:{PASSWORD}@127.0.0.1:{}?heartbeat=2", proxy.port());
    let upstream = json!({ "uri": uri, "reconnect-delay": 1 }).to_string();
    driver
        .client()
        .put_parameter(Parameter::new(Component::Upstream, "west".parse()?, upstream))
        .await?;
    let mut command = tokio::process::Command::new(binary::bellwether()?);
    command.args(["link", "federate", "all", EXCHANGE, "--apply-to=exchanges"]);
    command.args(["--connect", &target.broker(1).address()]);
    let output = command.env_remove("BELLWETHER_BIN").kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{output:?}");
    let until = async |state: LinkState| {
        eventually("the link's state", TIMEOUT, async || {
            let links = driver.client().links(None).await?;
            ensure!(links.iter().any(|link| link.state == state), "{links:?}");
            Ok(())
        })
        .await
    };
    until(LinkState::Running).await?;
    target.whole(&["events"]).await?;

    target.ensemble().kill_all()?;
    proxy.change(|lanes| lanes.back.held = true);
    until(LinkState::Down).await?;
    proxy.change(|lanes| lanes.back.held = false);
    until(LinkState::Running).await?;
    publish(&mut connect(&mut source, 1).await?, EXCHANGE, "", "during the outage").await?;
    assert_eq!(body(&consumer.expect_message().await?), "during the outage");
    Ok(())
}

/// The recovered queue gives new messages the offsets of ones that the target already has.
#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_force_recovered_source_are_not_taken_for_duplicates() -> Result<()> {
    let mut sites = Sites::start().await?;
    sites.link("plain", Some(json!({}))).await?;
    sites.source.whole(&["plain"]).await?;
    sites.source.broker(3).kill()?;
    sites.publish(1).await?;
    sites.until_moved().await?;

    sites.source.broker(1).kill()?;
    sites.source.broker(2).kill()?;
    sites.source.broker(3).start()?;
    let address = sites.source.broker(3).address();
    eventually("the forced recovery", TIMEOUT, async || {
        let mut command = tokio::process::Command::new(binary::bellwether()?);
        command.args(["recover", "plain", "--force", "--yes", "--connect", &address]);
        let output = command.env_remove("BELLWETHER_BIN").kill_on_drop(true).output().await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    })
    .await?;
    restart(&mut sites.source, &["plain"]).await?;

    sites.publish(1).await?;
    sites.until_moved().await?;
    assert_eq!(sites.received("plain").await?, Vec::from_iter(0..2 * ROUND));
    Ok(())
}

/// G24: no broker knows of the loss. The urgent message has an unused offset and overtakes the
/// others, so their timestamps do not reveal the loss to the target either.
#[tokio::test(flavor = "multi_thread")]
async fn link_skips_and_repeats_nothing_when_all_disks_of_its_source_revert() -> Result<()> {
    const SURVIVING: u32 = 3;
    const LOST: u32 = 20;
    const NEW: u32 = 100;
    let queues = ["quorum", "stream"];
    let mut sites = Sites::start().await?;
    for (queue, size) in
        queues.into_iter().zip(["x-quorum-initial-group-size", "x-initial-cluster-size"])
    {
        // With more replicas, a late one could make the leader record an offset that proves the loss.
        let arguments = json!({ "x-queue-type": queue, size: 1 });
        sites.link(queue, Some(arguments)).await?;
    }
    sites.until_moved().await?;
    sites.source.whole(&queues).await?;
    // The link must resend these after each restart.
    sites.hold_acks(true);
    sites.publish_with_priority(SURVIVING, 0).await?;

    let folder = sites.source.folder().to_owned();
    let backup = |broker: u32| folder.join(format!("backup-{broker}"));
    sites.source.kill_all()?;
    for broker in 1..=3 {
        copy_directory(sites.source.broker(broker).data(), &backup(broker))?;
    }
    sites.source.start_brokers().await?;
    sites.source.whole(&queues).await?;
    sites.hold_acks(false);
    sites.publish_with_priority(LOST, 0).await?;
    sites.until_moved().await?;

    sites.source.kill_all()?;
    sites.hold_acks(true);
    for broker in 1..=3 {
        copy_directory(&backup(broker), sites.source.broker(broker).data())?;
    }
    sites.source.start_brokers().await?;
    sites.publish_with_priority(NEW, 0).await?;
    sites.publish_with_priority(1, 9).await?;
    sites.hold_acks(false);
    sites.until_moved().await?;
    for queue in queues {
        let mut received = sites.received(queue).await?;
        received.sort_unstable();
        assert_eq!(received, Vec::from_iter(0..sites.published), "{queue}");
    }
    Ok(())
}
