//! `SUBSCRIBE`, `UNSUBSCRIBE`, and the subscriptions that `/temp-queue` implies.

use std::sync::Arc;

use bellwether_admission::Reads;
use bellwether_amqp::ReplyCode;
use bellwether_amqp::message::DIRECT_REPLY_TO;
use bellwether_cluster::stats::Risk;
use bellwether_protocol::names::QueueName;
use bellwether_shard::names::reply;
use bellwether_stomp::{AckMode, Buffer, ConsumerOptions, Destination, Frame, QueueOptions};
use futures::FutureExt;

use super::consumer::Consumer;
use super::declare::{self, Plan};
use super::durable::QUEUE_PREFIX;
use super::session::{Session, Stop};
use super::subscription::{Source, Subscription};
use super::{Operation, Slot, checked_id};
use bellwether_frontends_common::errors::{precondition, refused};
use bellwether_frontends_common::generated_name;

/// Attempts to declare a queue and attach to it. An auto-delete queue can end in between.
const ATTACH_ATTEMPTS_MAX: usize = 4;

impl Session {
    pub async fn subscribe(&mut self, frame: &Frame) -> Result<(), Stop> {
        let (text, id) = (frame.required("destination")?, frame.header("id"));
        let (destination, options) = (Destination::parse(text)?, ConsumerOptions::of(frame)?);
        let name = id.unwrap_or(text);
        let (plan, reads) = declare::plan(
            (&destination, name),
            QueueOptions::of(frame)?,
            &self.connection.client,
            |queue| self.is_session_queue(queue),
        )?;
        let id = id.map(checked_id).transpose()?;
        self.connection.client.admission.consume(&reads).map_err(refused)?;
        if reads.queue.is_none() {
            let queue = |_: &str| generated_name(QUEUE_PREFIX);
            self.connection.client.admission.subscription_queue(queue).map_err(refused)?;
        }
        let slot = self.subscriptions.new_slot(name, &self.connection)?;
        let (source, started) = match plan {
            Plan::Topic(filter) => {
                self.connection.note_risk(Risk::CleanSession);
                if let Some(open) =
                    self.subscriptions.feeds.open(&self.topics, &self.connection.client)
                {
                    let session = self.drive(open).await?;
                    self.subscriptions.feeds.opened(session);
                }
                (
                    Source::Topic(Buffer::new(options.prefetch), self.subscriptions.feeds.log()),
                    self.subscriptions.feeds.join(slot, filter),
                )
            }
            Plan::Queue(name, declared) => {
                let attach = self.attach(slot, (name, declared), options.clone(), reads.clone());
                (Source::Queue(self.drive(attach).await?), None)
            }
        };
        // The permissions may have changed meanwhile.
        let permitted = self.connection.client.admission.consume(&reads).map_err(refused);
        let wake = self.subscriptions.waker(slot, &self.connection);
        let subscription = Subscription::new(id, text, options.ack, reads, source)
            .gated(&self.connection.client.admission, &wake);
        self.subscriptions.add(slot, subscription.listed(&self.connection));
        permitted?;
        match started {
            Some(started) => self.drive(started).await,
            None => Ok(()),
        }
    }

    pub async fn unsubscribe(&mut self, frame: &Frame) -> Result<(), Stop> {
        let name = frame.header("id").map_or_else(|| frame.required("destination"), Ok)?;
        let deletes = QueueOptions::of(frame)?.durable == Some(true);
        let Some((reads, ended)) = self.subscriptions.remove(name, &self.connection.client) else {
            let text = format!("there is no subscription '{name:.100}' to delete; subscribe first");
            return if deletes { Err(precondition(text).into()) } else { Ok(()) };
        };
        self.drive(ended).await?;
        let was_declared_for_it = reads.binding.is_some();
        let Some(queue) = reads.queue.filter(|_| deletes && was_declared_for_it) else {
            return Ok(());
        };
        let deleted = declare::delete(self.connection.client.clone(), queue).boxed();
        self.drive(deleted).await
    }

    /// The address of a `/temp-queue`, which is opened at its first use.
    pub async fn temp_queue(&mut self, name: &str) -> Result<String, Stop> {
        let address = |queue| format!("{DIRECT_REPLY_TO}.{}", reply::name(queue));
        if let Some(queue) = self.subscriptions.reply_queue(name) {
            return Ok(address(queue));
        }
        let slot = self.subscriptions.new_slot(name, &self.connection)?;
        let (client, waker) =
            (self.connection.client.clone(), self.subscriptions.waker(slot, &self.connection));
        let open = async move {
            let queue = client.open_reply_queue().await?;
            Consumer::attach(
                &client,
                (queue, reply::name(queue)),
                &ConsumerOptions::default(),
                waker,
            )
            .await
        };
        let consumer = self.drive(open.boxed()).await?;
        let (queue, id) = (consumer.queue, Some(name.to_owned()));
        let subscription =
            Subscription::new(id, name, AckMode::Auto, Reads::default(), Source::Queue(consumer));
        self.subscriptions.add(slot, subscription);
        Ok(address(queue))
    }

    fn attach(
        &self,
        slot: Slot,
        (name, declared): (QueueName, Option<QueueOptions>),
        options: ConsumerOptions,
        reads: Reads,
    ) -> Operation<Consumer> {
        let (client, waker) =
            (self.connection.client.clone(), self.subscriptions.waker(slot, &self.connection));
        Box::pin(async move {
            let mut attempts_left = if declared.is_some() { ATTACH_ATTEMPTS_MAX } else { 1 };
            loop {
                attempts_left -= 1;
                let attempt = async {
                    if let Some(declared) = &declared {
                        declare::for_subscription(&client, &name, declared, &reads).await?;
                    }
                    let queue = client.usable_queue(&name).await?.queue;
                    Consumer::attach(&client, (queue, name.clone()), &options, Arc::clone(&waker))
                        .await
                };
                match attempt.await {
                    Err(error) if error.code == ReplyCode::NotFound && attempts_left > 0 => {
                        client.catch_up().await;
                    }
                    result => return result,
                }
            }
        })
    }
}
