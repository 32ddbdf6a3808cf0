//! The background task that keeps a producer attached until it is closed and every message is
//! resolved. It attaches to the queue's leader first, and to any broker after a failure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::client::{AmqpRequest, Request, Response};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, ProducerHandle};
use bellwether_protocol::names::{ProducerName, QueueName};

use super::pipe::{ProducerCore, Work};
use super::retry::names_full_host;
use crate::backoff::{Backoff, LoginRetries};
use crate::cluster::{Cluster, PrepareRequest, Target};
use crate::error::CallError;
use crate::link::Link;

/// Drives one producer.
pub(super) struct Driver {
    pub(super) cluster: Arc<Cluster>,
    pub(super) pipe: Arc<ProducerCore>,
    pub(super) name: ProducerName,
    /// Whether the application chose the name. A generated name is replaced if the broker forgets
    /// it.
    pub(super) named: bool,
    pub(super) deadline: Duration,
    /// The default target queue. Publishing at its leader saves a hop.
    pub(super) home: Option<QueueName>,
    /// The leader of that queue at the last lookup.
    pub(super) leader: Option<BrokerId>,
    /// The queue that stores every message without routing, if any.
    pub(super) import_queue: Option<QueueName>,
}

impl Driver {
    /// Attaches for the first time.
    pub(super) async fn start(&mut self) -> Result<Arc<Link>, CallError> {
        let at = self.find_leader(Target::Anywhere).await;
        self.attach(at).await
    }

    /// Keeps the producer attached, starting on `link`, until it is finished.
    pub(super) async fn run(mut self, link: Arc<Link>) {
        let (pipe, cluster) = (Arc::clone(&self.pipe), Arc::clone(&self.cluster));
        tokio::select! {
            () = self.keep_attached(link) => {}
            () = expire(&pipe) => {}
            () = cluster.closed() => pipe.abandon("the client was closed"),
        }
    }

    async fn keep_attached(&mut self, mut link: Arc<Link>) {
        let mut hops = Backoff::default();
        let mut redirected_by = Vec::new();
        loop {
            let progress_count = self.pipe.progress_count();
            let work = self.run_attachment(&link).await;
            if self.pipe.progress_count() > progress_count {
                hops.reset();
                redirected_by.clear();
            }
            self.detach();
            if work == Work::Finished {
                return self.pipe.abandon("the producer was closed");
            }
            if self.pipe.take_forgotten() && !self.replace_name() {
                return;
            }
            match self.reattach(self.beside_consumers(&link), &mut hops, &mut redirected_by).await {
                Some(new) => link = new,
                None => return,
            }
        }
    }

    /// Handles resends on one attachment until it ends.
    async fn run_attachment(&self, link: &Link) -> Work {
        let mut backoff = Backoff::default();
        let mut progress_count = self.pipe.progress_count();
        loop {
            match self.pipe.work() {
                Work::None => {}
                Work::Resend => {
                    if self.beside_consumers(link).is_some() {
                        return Work::Reattach;
                    }
                    // Reset the backoff only on progress. Otherwise messages that expire one by one
                    // would trigger a full resend a hundred times a second while the queue refuses
                    // publishes.
                    if self.pipe.progress_count() > progress_count {
                        progress_count = self.pipe.progress_count();
                        backoff.reset();
                    }
                    tokio::select! {
                        () = tokio::time::sleep(backoff.next()) => self.pipe.resend(),
                        () = link.closed() => return Work::Reattach,
                    }
                }
                work @ (Work::Reattach | Work::Finished) => return work,
            }
            tokio::select! {
                () = self.pipe.wait_for_work() => {}
                () = link.closed() => return Work::Reattach,
            }
        }
    }

    /// Where to publish instead, if the virtual host is full. It takes messages only from a
    /// connection that also consumes, and so makes room.
    fn beside_consumers(&self, link: &Link) -> Option<BrokerAddress> {
        self.pipe.stall_reason().filter(|reason| names_full_host(reason))?;
        self.cluster.next_consuming(link.broker())
    }

    /// Handles a broker forgetting the producer's name. Messages that may be stored are not resent,
    /// because they could not be deduplicated. The rest continue under a new name if the name was
    /// generated. Returns whether the producer continues.
    fn replace_name(&mut self) -> bool {
        if self.named {
            self.pipe.abandon(
                "the broker has forgotten its name; start a producer with a different name",
            );
            return false;
        }
        self.pipe.abandon_sent("it was sent before the broker forgot its producer");
        self.name = random_name(&self.cluster.config.name);
        true
    }

    /// Where to go after broker `by` sent the producer away. `redirected_by` lists the brokers that
    /// did so since the last progress. Two brokers that cannot reach each other may each lead one of
    /// a message's queues, and only a third can serve it (guarantee G10).
    fn after_redirect(&self, by: BrokerId, redirected_by: &mut Vec<BrokerId>) -> Target {
        if !redirected_by.contains(&by) {
            redirected_by.push(by);
        }
        match self.cluster.other_than(redirected_by) {
            Some(untried) if redirected_by.len() > 1 => return Target::Broker(untried),
            Some(_) => {}
            None => redirected_by.clear(),
        }
        Target::Avoiding(by)
    }

    /// Reattaches, retrying indefinitely while messages expire at their deadlines. Returns `None`
    /// if the producer is finished.
    async fn reattach(
        &mut self,
        preferred: Option<BrokerAddress>,
        hops: &mut Backoff,
        redirected_by: &mut Vec<BrokerId>,
    ) -> Option<Arc<Link>> {
        let pipe = Arc::clone(&self.pipe);
        let attaching = async {
            let mut at = Target::Anywhere;
            if let Some(away) = self.pipe.take_redirect() {
                away.to.iter().for_each(|broker| self.cluster.learn(broker));
                at = self.after_redirect(away.by, redirected_by);
                // Back off, or brokers would redirect the producer in a loop while the queue has no
                // leader.
                tokio::time::sleep(hops.next()).await;
                // A slow broker names no successor, because it is still handing over its queues.
                if away.to.is_none() && matches!(at, Target::Avoiding(_)) {
                    at = self.find_leader(at).await;
                }
            } else if let Some(broker) = preferred {
                at = Target::Broker(broker);
                tokio::time::sleep(hops.next()).await;
            }
            let mut logins = LoginRetries::default();
            loop {
                let trouble = match self.attach(at.clone()).await {
                    Ok(link) => return Some(link),
                    Err(trouble) => trouble,
                };
                match trouble {
                    CallError::DeadlineExceeded { last, .. } | CallError::Unknown(last) => {
                        self.pipe.set_stall_reason(&last);
                    }
                    // The broker may not have processed the detach that frees the name yet.
                    CallError::Refused(error)
                        if !matches!(at, Target::Anywhere)
                            && error.code == ErrorCode::InvalidOption =>
                    {
                        self.pipe.set_stall_reason(&error.message);
                        tokio::time::sleep(hops.next()).await;
                    }
                    CallError::Refused(error) => {
                        let deadline = self.deadline.max(self.cluster.config.deadline);
                        let Some(delay) = logins.delay(&error, &self.cluster.config, deadline)
                        else {
                            self.sit_out(&error).await;
                            at = Target::Anywhere;
                            continue;
                        };
                        self.pipe.set_stall_reason(&error.message);
                        tokio::time::sleep(delay).await;
                    }
                    CallError::Closed => {
                        self.pipe.abandon("the client was closed");
                        return None;
                    }
                }
            }
        };
        let finished = async {
            while pipe.work() != Work::Finished {
                pipe.wait_for_work().await;
            }
        };
        tokio::select! {
            attached = attaching => attached,
            () = finished => None,
        }
    }

    /// Fails the waiting messages with a broker's refusal, and returns once new ones wait. An idle
    /// producer does not ask again, because brokers throttle an address with many refused logins.
    async fn sit_out(&self, refusal: &ErrorBody) {
        tracing::warn!(reason = refusal.message, "a broker refuses the producer");
        self.pipe.refuse_all(refusal);
        loop {
            tokio::time::sleep(REFUSAL_PAUSE).await;
            if self.pipe.stall_reason().is_some() {
                return;
            }
        }
    }

    async fn attach(&self, at: Target) -> Result<Arc<Link>, CallError> {
        let attach = Attach { driver: self, handle: None };
        let found = self.cluster.call_with(at, true, attach).await?;
        match found.response {
            Response::ProducerAttached { .. } => Ok(found.link),
            other => {
                self.detach();
                Err(CallError::Unknown(format!(
                    "unexpected response to an attach request: {other:?}"
                )))
            }
        }
    }

    /// Ends the attachment, if any, and notifies its broker.
    fn detach(&self) {
        if let Some((link, producer)) = self.pipe.detach() {
            link.send_and_forget(Request::DetachProducer { producer });
        }
    }

    /// The leader of the default target queue, if it is found quickly and `at` does not avoid it.
    /// Otherwise `at`.
    async fn find_leader(&mut self, at: Target) -> Target {
        let Some(queue) = self.home.clone() else { return at };
        let began = tokio::time::Instant::now();
        while began.elapsed() < HANDOVER_WAIT_MAX {
            let asking =
                self.cluster.call(Request::DescribeQueue { queue: queue.clone() }, at.clone());
            let Ok(Ok(found)) = tokio::time::timeout(LEADER_LOOKUP_TIMEOUT, asking).await else {
                break;
            };
            let leader = found.link.broker();
            self.cluster.config.monitor.note_leader(&queue, leader);
            let has_led_before = self.leader.replace(leader) == Some(leader);
            if !matches!(at, Target::Avoiding(it) if it == leader) {
                return Target::Broker(found.link.broker_address());
            }
            if !has_led_before {
                break;
            }
            tokio::time::sleep(HANDOVER_POLL_INTERVAL).await;
        }
        at
    }
}

/// The attach request for a producer.
struct Attach<'a> {
    driver: &'a Driver,
    handle: Option<ProducerHandle>,
}

impl PrepareRequest for Attach<'_> {
    fn prepare(&mut self, link: &Arc<Link>) -> Request {
        let pipe = &self.driver.pipe;
        let producer = link.register_producer(Arc::clone(pipe));
        self.handle = Some(producer);
        pipe.attach(link, producer);
        let name = self.driver.name.clone();
        if let Some(queue) = self.driver.import_queue.clone() {
            return Request::Amqp(AmqpRequest::AttachImporter { producer, name, queue });
        }
        Request::AttachProducer { producer, name: Some(name), next: pipe.lowest(), routes: true }
    }

    fn cancel(&mut self, link: &Arc<Link>, unanswered: bool) {
        self.driver.pipe.detach();
        if let Some(producer) = self.handle.take().filter(|_| unanswered) {
            link.send_and_forget(Request::DetachProducer { producer });
        }
    }
}

/// The time between two attempts to attach a refused producer.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

/// How long to look for the leader before using any broker.
const LEADER_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a broker that sent the producer away may go on leading. A producer that gives up may
/// attach to a follower, and then pays for an extra hop with every message.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(1);
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Generates a unique producer name, which brokers use to deduplicate retries.
pub(super) fn random_name(client: &str) -> ProducerName {
    let number: u128 = rand::random();
    let shown: String = client.chars().filter(|letter| !letter.is_control()).take(40).collect();
    ProducerName::new(format!("{shown}-{number:032x}"))
        .expect("40 printable characters and a number form a valid name")
}

/// Fails messages as their deadlines pass. Never returns.
async fn expire(pipe: &ProducerCore) {
    loop {
        let next = pipe.expire(Instant::now());
        // Batches that expire in quick succession must not cause a busy loop.
        tokio::time::sleep(Duration::from_millis(5)).await;
        tokio::select! {
            () = tokio::time::sleep_until(next.into()) => {}
            () = pipe.wait_for_earlier_deadline() => {}
        }
    }
}
