//! Handlers of relay requests.

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{
    ConsumerHistory, ConsumerTerms, Flow, Modification, RelayAttach, RelayRequest, RelayRequeue,
    Response, Settle, Settlement,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{ConsumerHandle, QueueId, RequestId};
use bellwether_protocol::names::QueueName;
use bellwether_protocol::publishing_ids::{Fence, PublisherName};
use bellwether_protocol::stream::ReadTerms;
use bellwether_routing::freshness::DECLARATION_WAIT_MAX;
use bellwether_shard::names::{QueueKind, reply};
use bellwether_shard::shard::input::{AttachConsumer, Closing, ConsumerSink, ShardInput};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::delete::delete;
use super::selector;
use crate::Service;
use crate::attach::await_attach;
use crate::browse::browse_relayed;
use crate::requests::answer;
use crate::session::{Finished, Session};
use crate::shard_requests::await_shard;

/// How long a flush waits for the coordinator.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Starts a relay request. Waits only for a shard's mailbox.
    pub(crate) async fn handle_relay_request(&mut self, id: RequestId, request: RelayRequest) {
        let service = Arc::clone(&self.service);
        match request {
            RelayRequest::Attach(attach) => self.attach_relayed(id, attach, None, None, None).await,
            RelayRequest::Read(attach, terms) => {
                self.attach_relayed(id, attach, None, Some(terms), None).await
            }
            RelayRequest::Reattach(attach, history) => {
                self.attach_relayed(id, attach, Some(history), None, None).await;
            }
            RelayRequest::AttachLink(attach, history, link) => {
                self.attach_relayed(id, attach, history, None, Some(link)).await;
            }
            RelayRequest::AwaitConsumers { queue, leader, epoch } => {
                self.answer_later(id, async move {
                    if let Some(relay) = &service.relay {
                        relay.reattached(queue, leader, epoch).await?;
                    }
                    Ok(Response::Done)
                });
            }
            RelayRequest::Regulate { consumer, flow } => self.regulate(id, consumer, flow).await,
            RelayRequest::Allow { large_total, small_total } => {
                self.outbox.allow(id, [large_total, small_total]);
            }
            RelayRequest::Requeue(requeue) => self.requeue(id, requeue, None),
            RelayRequest::Modify(requeue, change) => self.requeue(id, requeue, Some(change)),
            RelayRequest::Close { consumer, delivered } => {
                let closing = Closing { delivered, is_shutdown: false };
                let closed = self.detach_consumer(consumer, Some(closing)).await;
                self.outbox.push(answer(id, closed.map(|()| Response::Done)));
            }
            RelayRequest::CloseForShutdown { consumer, delivered } => {
                let closing = Closing { delivered, is_shutdown: true };
                let closed = self.detach_consumer(consumer, Some(closing)).await;
                self.outbox.push(answer(id, closed.map(|()| Response::Done)));
            }
            RelayRequest::Counts { queue, touch, committed } => {
                let (reply, answered) = oneshot::channel();
                service.send_to(queue, ShardInput::Counts { queue, touch, committed, reply }).await;
                self.counts.push(Box::pin(async move {
                    let counts = await_shard(&service, queue, Outcome::NotDone, answered).await;
                    answer(id, counts.map(Response::RelayCounts))
                }));
            }
            RelayRequest::Browse { queue, range } => {
                self.answer_later(id, async move { browse_relayed(&service, queue, range).await });
            }
            RelayRequest::LastPublishingId { queue, name } => {
                self.last_publishing_id(id, queue, name, None).await;
            }
            RelayRequest::SetFence { queue, fence } => {
                self.last_publishing_id(id, queue, fence.name, Some(Box::new(fence))).await;
            }
            RelayRequest::AnnounceFence { queue, fence } => self.answer_later(id, async move {
                if let Some(relay) = &service.relay {
                    relay.announce_fence(queue, fence).await?;
                }
                Ok(Response::Done)
            }),
            RelayRequest::FlushOffsets { queue } => self.answer_later(id, async move {
                if let Some(relay) = &service.relay {
                    relay.flush_own_offsets(queue).await;
                }
                Ok(Response::Done)
            }),
            RelayRequest::CheckPeer { from, role } => self.answer_later(id, async move {
                let missing =
                    || ErrorBody::not_done(ErrorCode::Internal, "this broker has no relay");
                let relay = service.relay.as_ref().ok_or_else(missing)?;
                Ok(Response::PeerReport(relay.report_to(from, role)))
            }),
            RelayRequest::CheckBinding(binding) => {
                let checked = service.catalog.check_routes_by(&self.host, &binding);
                self.answer_later(id, async move { checked.map(|()| Response::Done) });
            }
            RelayRequest::ExpectReplay { queue, client, cursor } => {
                if let Some(relay) = &service.relay {
                    relay.expect_replay(queue, client, cursor);
                }
                self.answer_later(id, async { Ok(Response::Done) });
            }
            RelayRequest::Purge { queue } => {
                let (reply, answered) = oneshot::channel();
                service.send_to(queue, ShardInput::Purge { queue, reply }).await;
                self.answer_later(id, async move {
                    let messages = await_shard(&service, queue, Outcome::Unknown, answered).await?;
                    Ok(Response::Purged { messages })
                });
            }
            RelayRequest::Delete { queue, if_unused, if_empty } => {
                let host = self.host.clone();
                self.answer_later(id, async move {
                    let messages = delete(&service, &host, queue, if_unused, if_empty).await?;
                    Ok(Response::Purged { messages })
                });
            }
            // The catalog answers all catch-ups that are waiting with one coordinator sync.
            RelayRequest::CatchUp => self.answer_later(id, async move {
                service.catalog.catch_up(load_deadline()).await.map(|()| Response::Done)
            }),
            RelayRequest::CatchUpOn(documents) => self.answer_later(id, async move {
                service.catalog.load_versions(documents, load_deadline()).await?;
                Ok(Response::Done)
            }),
            RelayRequest::CatchUpOnLog { queue, end } => self.answer_later(id, async move {
                service.catalog.await_topic_log(queue, end).await.map(|()| Response::Done)
            }),
            RelayRequest::Announce(announcement) => self.answer_later(id, async move {
                service.catalog.load_announced(*announcement, load_deadline()).await?;
                Ok(Response::Done)
            }),
            RelayRequest::AnnounceBinding(added) => self.answer_later(id, async move {
                service.catalog.load_added_binding(&added, load_deadline()).await?;
                Ok(Response::Done)
            }),
            RelayRequest::Flush => self.answer_later(id, async move {
                let is_written =
                    service.declarations.flush_deferred(Instant::now() + FLUSH_TIMEOUT);
                let text = "the coordinator cannot be reached";
                let unwritten = || ErrorBody::unknown(ErrorCode::CoordinatorUnavailable, text);
                is_written.await.then_some(Response::Done).ok_or_else(unwritten)
            }),
        }
    }

    async fn last_publishing_id(
        &mut self,
        id: RequestId,
        queue: QueueId,
        name: PublisherName,
        fence: Option<Box<Fence>>,
    ) {
        let service = Arc::clone(&self.service);
        let (reply, answered) = oneshot::channel();
        service.send_to(queue, ShardInput::LastPublishingId { queue, name, fence, reply }).await;
        self.answer_later(id, async move {
            let last = await_shard(&service, queue, Outcome::NotDone, answered).await;
            last.map(Response::LastPublishingId)
        });
    }

    async fn attach_relayed(
        &mut self,
        id: RequestId,
        wanted: RelayAttach,
        history: Option<ConsumerHistory>,
        read: Option<Box<ReadTerms>>,
        link: Option<u64>,
    ) {
        let RelayAttach { consumer, queue, claim, priority, pulls, exclusive, flow } = wanted;
        let terms = ConsumerTerms { pulls, ..ConsumerTerms::default() };
        let filters = read.as_ref().and_then(|terms| terms.selector.as_deref());
        let selector = match filters.map(selector::compile).transpose() {
            Ok(selector) => selector,
            Err(error) => return self.outbox.push(answer(id, Err(error))),
        };
        let name = self.service.display_name(queue);
        let outlet = match self.register_consumer(id, consumer, name, flow.prefetch, terms) {
            Ok(outlet) => outlet,
            Err(error) => return self.outbox.push(answer(id, Err(error))),
        };
        outlet.set_queue(queue);
        outlet.set_held(None);
        if let Some(selector) = selector {
            outlet.set_selector(selector);
        }
        let (reply, attached) = oneshot::channel();
        let attach = AttachConsumer {
            queue,
            consumer: outlet.key,
            prefetch: flow.prefetch,
            prefetch_bytes: 0,
            claim: claim.map(Box::new),
            history,
            priority,
            terms,
            sink: Arc::clone(&outlet) as Arc<dyn ConsumerSink>,
            reply,
        };
        let service = Arc::clone(&self.service);
        let input = match read {
            Some(terms) => ShardInput::AttachReader {
                attach: Box::new(attach),
                terms,
                flow: Some(flow),
                any_replica: link.is_none(),
            },
            None => ShardInput::AttachRelayed { attach: Box::new(attach), exclusive, flow, link },
        };
        service.send_to(queue, input).await;
        self.requests.spawn(async move {
            await_attach(&service, &outlet, queue, attached).await;
            Finished::Other
        });
    }

    fn requeue(&mut self, id: RequestId, requeue: RelayRequeue, change: Option<Modification>) {
        let RelayRequeue { consumer, number, epoch, cause, ranges } = requeue;
        let rejects = change.as_ref().is_some_and(|change| change.rejects);
        let settlement = if rejects { Settlement::Reject } else { Settlement::Return };
        let settle = Settle {
            consumer,
            number,
            epoch,
            settlement,
            ranges,
            to: None,
            take_backs: None,
            failure: None,
        };
        self.settle(settle, cause, change.map(|change| Box::new(change.annotations)));
        self.outbox.push(answer(id, Ok(Response::Done)));
    }

    async fn regulate(&mut self, id: RequestId, handle: ConsumerHandle, flow: Flow) {
        let (outlet, queue) = match self.attached_consumer(handle) {
            Ok(found) => found,
            Err(error) => return self.outbox.push(answer(id, Err(error))),
        };
        let (reply, answered) = oneshot::channel();
        let (service, outbox) = (Arc::clone(&self.service), Arc::clone(&self.outbox));
        let consumer = outlet.key;
        service.send_to(queue, ShardInput::Regulate { queue, consumer, flow, reply }).await;
        self.requests.spawn(async move {
            match await_shard(&service, queue, Outcome::Unknown, answered).await {
                Ok(()) => outbox.push_done_behind_deliveries(handle, id),
                Err(error) => outbox.push(answer(id, Err(error))),
            }
            Finished::Other
        });
    }
}

impl Service {
    /// A queue's name for messages, or its id if the catalog does not have it.
    pub(crate) fn display_name(&self, queue: QueueId) -> QueueName {
        if QueueKind::of(queue).is_reply() {
            return reply::name(queue);
        }
        let by_id = || QueueName::new(queue.0.to_string()).expect("a UUID is a valid name");
        self.catalog.queue_name(queue).unwrap_or_else(by_id)
    }
}

/// The deadline for loading a peer's declaration. That peer waits no longer either.
fn load_deadline() -> Instant {
    Instant::now() + DECLARATION_WAIT_MAX
}
