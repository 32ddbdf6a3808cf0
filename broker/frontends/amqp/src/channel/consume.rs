//! Starting and ending consumers: `basic.consume`, `basic.cancel`, `basic.get` and direct reply-to.

use bellwether_amqp::message::DIRECT_REPLY_TO;
use bellwether_amqp::{
    Exception, LINK_WITHOUT_CURSOR, Method, ReplyCode, Table, check_not_reading, consumer_priority,
    consumer_timeout_ms, read_terms,
};
use bellwether_cluster::relay::SubscribeOptions;
use bellwether_cluster::stats::{ConsumerOutline, Risk};
use bellwether_protocol::client::{RequeueCause, Settlement};
use bellwether_protocol::names::QueueName;
use bellwether_shard::names::reply;
use futures::future::{Either, join_all};

use super::consumers::{Consumer, Role};
use super::shared_prefetch::SharedPrefetch;
use super::unacked::Slot;
use super::{Channel, Completion};
use crate::connection::{Context, Waker};
use bellwether_frontends_common::consuming::Uses;
use bellwether_frontends_common::errors::{not_for_streams, precondition, queue_name, refused};
use bellwether_frontends_common::generated_name;
use bellwether_frontends_common::topology::Client;

impl Channel {
    pub(super) fn consume(
        &mut self,
        queue: &str,
        tag: String,
        (no_ack, exclusive, nowait): (bool, bool, bool),
        arguments: &Table,
        cx: &mut Context,
    ) -> Result<(), Exception> {
        let tag = if tag.is_empty() { generated_name("amq.ctag-") } else { tag };
        if self.consumers.with_tag(&tag).is_some() {
            let text = format!("attempt to reuse consumer tag '{tag}'");
            return Err(Exception::new(ReplyCode::NotAllowed, text));
        }
        let name = queue_name(queue)?;
        match queue {
            DIRECT_REPLY_TO if !no_ack => {
                return Err(precondition("reply consumer cannot acknowledge"));
            }
            DIRECT_REPLY_TO if self.consumers.reply_address().is_some() => {
                return Err(precondition("reply consumer already set"));
            }
            DIRECT_REPLY_TO => {}
            _ => cx.client.admission.consume_queue(&name).map_err(refused)?,
        }
        let own_prefetch = self.consumers.prefetch;
        let own_timeout_ms = consumer_timeout_ms(arguments)?;
        let unshared = SharedPrefetch::default();
        let shared = if queue == DIRECT_REPLY_TO { &unshared } else { &self.consumers.shared };
        let options = SubscribeOptions {
            prefetch: shared.credit(own_prefetch, no_ack, 0),
            priority: consumer_priority(arguments)?,
            exclusive,
            pulls: false,
            uses_credit: false,
            link: self.link.as_mut().map(|link| link.begin_consuming(cx)),
        };
        let client = cx.client.clone();
        let waker = cx.consumer_waker(self.id, self.consumers.is_first(false))?;
        // The queue's kind, which is not known yet, decides which of the two applies.
        let mut as_reader = match (no_ack, own_prefetch) {
            (true, _) => Err(not_for_streams("automatic acknowledgement", &name)),
            (_, 0) => {
                Err(precondition(format!("consumer prefetch count is not set for stream '{name}'")))
            }
            _ => read_terms(arguments, rand::random()),
        };
        if let (Ok(terms), Some(link)) = (&mut as_reader, &self.link)
            && arguments.get(LINK_WITHOUT_CURSOR).is_none()
        {
            terms.cursor.get_or_insert_with(|| link.name.clone());
        }
        let uses = Uses {
            stream: as_reader.map(Box::new),
            queue: check_not_reading(arguments),
            holds_messages: !no_ack,
        };
        self.start(cx, async move {
            let consumer = subscribe(&client, name, (options, uses), waker).await?;
            let consumer = Consumer {
                role: Role::Active(tag),
                no_ack,
                prefetch: own_prefetch,
                own_timeout_ms,
                ..consumer
            };
            Ok(Completion::Consuming(Box::new(consumer), nowait))
        });
        Ok(())
    }

    pub(super) fn add_consumer(&mut self, mut consumer: Consumer, nowait: bool, cx: &mut Context) {
        if let Role::Active(tag) = &consumer.role
            && !nowait
        {
            cx.send(self.id, &Method::BasicConsumeOk { consumer_tag: tag.clone() });
        }
        consumer.refresh_timeout(&cx.client.service.catalog);
        if let (Role::Active(tag), Some(index)) = (&consumer.role, &cx.consumer_index) {
            let outline = ConsumerOutline {
                tag: tag.clone(),
                channel: self.id.number,
                prefetch: consumer.prefetch.into(),
                no_ack: consumer.no_ack,
                exclusive: consumer.exclusive,
            };
            consumer.indexed = Some(index.add(&consumer.queue_name, outline).into());
        }
        self.consumers.add(consumer);
    }

    pub(super) fn cancel(
        &mut self,
        consumer_tag: String,
        nowait: bool,
        cx: &mut Context,
    ) -> Result<(), Exception> {
        let Some((slot, consumer)) = self.consumers.with_tag(&consumer_tag) else {
            return self.reply(Method::BasicCancelOk { consumer_tag }, nowait, cx);
        };
        let subscription = consumer.subscription.clone();
        self.consumers.send_settles();
        self.start(cx, async move {
            subscription.cancel().await;
            Ok(Completion::Cancelled(slot, consumer_tag, nowait))
        });
        Ok(())
    }

    /// Delivers what the leader sent before the cancel, so that it is not marked as redelivered.
    pub(super) fn finish_cancel(
        &mut self,
        slot: Slot,
        consumer_tag: String,
        nowait: bool,
        cx: &mut Context,
    ) {
        while cx.delivers && self.deliver_run(slot, u32::MAX, cx) {}
        let ended = self.end_consumer(slot, cx);
        self.start(cx, async move {
            ended.await;
            Ok(Completion::Changed(Method::BasicCancelOk { consumer_tag }, nowait))
        });
    }

    /// Stops a consumer's deliveries and returns those that the client has not been sent. The
    /// future deletes its queue if that ends with it.
    pub(super) fn end_consumer(
        &mut self,
        slot: Slot,
        cx: &Context,
    ) -> impl Future<Output = ()> + Send + use<> {
        let ended = self.consumers.by_slot.get_mut(&slot).map(|consumer| {
            while let Some(taken) = consumer.subscription.take(u32::MAX) {
                let unsent = (Settlement::Return, RequeueCause::Unsent);
                consumer.subscription.settle_as(unsent, &[super::deliver::ids(&taken)]);
            }
            consumer.role = Role::Cancelled;
            consumer.indexed = None;
            consumer.reply_address = None;
            consumer.queue
        });
        self.consumers.shared.served(slot);
        let client = cx.client.clone();
        async move {
            if let Some(queue) = ended {
                client.delete_with_consumer(queue).await;
            }
        }
    }

    pub(super) fn get(
        &mut self,
        queue: &str,
        no_ack: bool,
        cx: &mut Context,
    ) -> Result<(), Exception> {
        let name = queue_name(queue)?;
        cx.client.admission.consume_queue(&name).map_err(refused)?;
        if let Some(listed) = cx.consumer_index.as_ref().filter(|_| no_ack) {
            listed.note_risk(Risk::AutomaticAcks);
        }
        let requeues = self.consumers.requeues_committed();
        let current = cx.client.service.catalog.queue_named(&cx.client.host, &name);
        let is_reusable = |one: &Consumer| one.role == Role::Puller && Some(one.queue) == current;
        // Only one idle pull consumer is kept, so that their number is bounded by the deliveries.
        self.consumers
            .by_slot
            .retain(|_, one| one.role != Role::Puller || one.held > 0 || is_reusable(one));
        let known = self.consumers.find(is_reusable).map(|(_, puller)| puller.clone());
        // A new pull consumer needs a waker, which is refused at the consumer limit.
        let known_or_waker = match known {
            Some(puller) => Either::Left(puller),
            None => Either::Right(cx.consumer_waker(self.id, self.consumers.is_first(true))?),
        };
        let client = cx.client.clone();
        self.start(cx, async move {
            requeues.await;
            let options = SubscribeOptions {
                prefetch: u32::MAX,
                priority: 0,
                exclusive: false,
                pulls: true,
                uses_credit: false,
                link: None,
            };
            let puller = match known_or_waker {
                Either::Left(known) => known,
                Either::Right(waker) => {
                    let uses = Uses {
                        stream: Err(not_for_streams("basic.get", &name)),
                        queue: Ok(()),
                        holds_messages: false,
                    };
                    subscribe(&client, name.clone(), (options, uses), waker).await?
                }
            };
            let message = puller.subscription.get().await;
            let message = message.map_err(|error| client.queue_exception(&name, error))?;
            Ok(Completion::Got { puller: Box::new(puller), message, no_ack })
        });
        Ok(())
    }

    /// Forgets the deliveries that a broken socket never accepted. Call it before
    /// [`Channel::release`].
    pub fn forget_unwritten(&mut self, cx: &Context) {
        let Some(tag) = cx.first_unwritten_tag(self.id) else { return };
        for run in self.consumers.unacked.split_off(tag) {
            if let Some(consumer) = self.consumers.by_slot.get(&run.slot) {
                consumer.subscription.forget(run.ids);
            }
        }
    }

    /// Ends all consumers. The future completes when their messages are ready again.
    pub fn release(&mut self, cx: &Context) -> impl Future<Output = ()> + Send + use<> {
        self.consumers.send_settles();
        let consumers = std::mem::take(&mut self.consumers).by_slot;
        let client = cx.client.clone();
        async move {
            join_all(consumers.values().map(|one| one.subscription.close())).await;
            let active = consumers.values().filter(|one| matches!(one.role, Role::Active(_)));
            join_all(active.map(|one| client.delete_with_consumer(one.queue))).await;
        }
    }
}

/// Attaches to a queue as a pull consumer, which the caller may turn into another kind.
async fn subscribe(
    client: &Client,
    queue_name: QueueName,
    (options, uses): (SubscribeOptions, Uses),
    waker: Waker,
) -> Result<Consumer, Exception> {
    let is_reply = queue_name.as_str() == DIRECT_REPLY_TO && !options.pulls;
    let queue = match is_reply {
        true => client.open_reply_queue().await?,
        false => client.usable_queue(&queue_name).await?.queue,
    };
    let prefetch_max = uses.prefetch_max(client);
    let subscription = client.attach((queue, &queue_name), (options, uses), waker).await?;
    let reply_address = is_reply.then(|| format!("{DIRECT_REPLY_TO}.{}", reply::name(queue)));
    let role = Role::Puller;
    Ok(Consumer {
        subscription,
        queue,
        queue_name,
        role,
        no_ack: false,
        prefetch: 0,
        credit: options.prefetch,
        prefetch_max,
        own_timeout_ms: None,
        timeout: None,
        priority: options.priority,
        exclusive: options.exclusive,
        held: 0,
        indexed: None,
        reply_address,
    })
}
