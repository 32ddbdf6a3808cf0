//! Client request handling. Requests run as a bounded number of separate tasks, so a slow one does
//! not block the connection.

use std::sync::Arc;

use bellwether_admission::AdmittedRequest;
use bellwether_protocol::client::{
    AccountRequest, AmqpRequest, AttachConsumerWith, BrokerFrame, ConsumerTerms, RelayRequest,
    Request, Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::RequestId;
use bellwether_shard::names::reply;
use tokio::io::{AsyncRead, AsyncWrite};

use super::execute::execute;
use super::lookups::Lookup;
use super::relay;
use super::session::{Finished, Session};

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Starts a request. Requests that affect only this connection are answered at once.
    pub(super) async fn handle_request(&mut self, id: RequestId, request: Request) {
        let (request, permit) = match self.admission.request(request) {
            Ok(admitted) => admitted.into_parts(),
            Err(refusal) => return self.answer(id, Err(refusal.into())),
        };
        match request {
            Request::Relay(_) if !self.service.serves_relay => {
                self.answer(id, Err(relay::not_a_relay()));
            }
            _ if self.service.serves_relay && !request.rules().is_for_relays => {
                self.answer(id, Err(relay::not_for_relays()));
            }
            Request::AttachProducer { producer, name, next: _, routes } => {
                let attached = self.attach_producer(producer, name, routes);
                self.answer(id, attached);
            }
            Request::Amqp(AmqpRequest::AttachImporter { producer, name, queue }) => {
                let attached = self.attach_importer(producer, name, &queue);
                self.answer(id, attached);
            }
            Request::DetachProducer { producer } => {
                let detached = self.publisher.detach(producer);
                if detached.is_ok() {
                    self.service.metrics.producers.subtract(1);
                }
                self.answer(id, detached.map(|()| Response::Done));
            }
            Request::DetachConsumer { consumer } => {
                let detached = self.detach_consumer(consumer, None).await;
                self.answer(id, detached.map(|()| Response::Done));
            }
            // A closing consumer is never refused, or its messages would count as requeued.
            Request::Release(release) if release.prefetch == 0 => self.release(id, release).await,
            Request::DeclareExclusive => {
                let declared = self.declare_reply_queue().await;
                self.answer(id, declared);
            }
            Request::ListCredentials
            | Request::Accounts(
                AccountRequest::ListAccounts { secrets: true, .. }
                | AccountRequest::ListParameters { secrets: true }
                | AccountRequest::GetAccount { secrets: true, .. },
            ) if !self.secured && !self.service.sends_secrets_in_plaintext() => {
                let refused =
                    self.admission.permit("read credentials", &"", Err(credentials_need_tls()));
                self.answer(id, refused.map(|()| Response::Done).map_err(ErrorBody::from));
            }
            // Its sender would not repeat it, and deliveries would wait for good.
            Request::Relay(allow @ RelayRequest::Allow { .. }) => {
                self.handle_relay_request(id, allow).await;
            }
            _ if self.open_requests() >= self.service.limits.requests_in_flight_max => {
                let text = format!(
                    "{} requests are open on this connection; wait for responses before sending more",
                    self.open_requests()
                );
                self.answer(id, Err(ErrorBody::not_done(ErrorCode::ConnectionLimit, text)));
            }
            Request::BrokerStop { queue, step } => self.handle_stop_step(id, &queue, step),
            Request::DeclareEphemeral { queue, options } => {
                let queues = Arc::clone(&self.ephemeral);
                let admission = self.admission.clone();
                self.answer_later(
                    id,
                    async move { queues.declare(&admission, queue, options).await },
                );
            }
            Request::DeleteEphemeral { queue } => {
                let queues = Arc::clone(&self.ephemeral);
                self.answer_later(id, async move { queues.delete(queue).await });
            }
            Request::Stats(request) if self.service.serves_relay => {
                let service = Arc::clone(&self.service);
                self.answer_later(id, async move {
                    service.statistics()?.answer_broker(request).await.map(Response::Stats)
                });
            }
            Request::Relay(request) => self.handle_relay_request(id, request).await,
            Request::AttachConsumer {
                consumer,
                queue,
                prefetch,
                prefetch_bytes,
                claim,
                priority,
            } => {
                let terms = ConsumerTerms::default();
                let attach = AttachConsumerWith {
                    consumer,
                    queue,
                    prefetch,
                    prefetch_bytes,
                    claim,
                    priority,
                    terms,
                };
                self.attach_consumer(id, attach, None);
            }
            Request::AttachConsumerWith(attach) => self.attach_consumer(id, attach, None),
            Request::AttachConsumerWithHistory(attach, history) => {
                self.attach_consumer(id, attach, Some(history));
            }
            Request::AttachReader(attach) => self.attach_reader(id, *attach),
            Request::Pull { consumer, messages, waits } => {
                self.pull(id, consumer, messages, waits).await;
            }
            Request::Extend(extend) => self.extend(id, extend),
            Request::Release(release) => self.release(id, release).await,
            Request::Take { consumer, ranges, basis } => {
                self.take_by_offset(id, consumer, ranges, basis);
            }
            Request::DeleteQueue { queue, .. } if reply::is_reserved(queue.as_str()) => {
                let own = match self.find_owned_reply_queue(&queue) {
                    Ok(Some(own)) => own,
                    Ok(None) => return,
                    Err(error) => return self.answer(id, Err(error)),
                };
                self.delete_reply_queue(own).await;
                self.answer(id, Ok(Response::Done));
            }
            request if request.rules().lookup.is_some() => {
                self.lookups.add(Lookup { id, admitted: permit.rejoin(request) });
                self.start_next_lookup();
            }
            request => self.start_cluster_request(id, permit.rejoin(request)),
        }
    }

    /// Executes a request in a task of its own.
    fn start_cluster_request(&mut self, id: RequestId, admitted: AdmittedRequest) {
        let service = Arc::clone(&self.service);
        let host = self.host.clone();
        let outbox = Arc::clone(&self.outbox);
        self.requests.spawn(async move {
            outbox.push(answer(id, execute(&service, &host, admitted).await));
            Finished::Other
        });
    }

    /// Starts the next lookup, unless the client must read its responses first.
    pub(super) fn start_next_lookup(&mut self) {
        if !self.lookups.can_start_next() {
            return;
        }
        if self.outbox.pause_reader_if_behind() {
            self.reading_paused = true;
            return;
        }
        let Some(lookup) = self.lookups.start_next() else { return };
        let service = Arc::clone(&self.service);
        let host = self.host.clone();
        let outbox = Arc::clone(&self.outbox);
        self.requests.spawn(async move {
            lookup.answer(&service, &host, &outbox).await;
            Finished::Lookup
        });
    }

    /// The number of unanswered requests.
    pub(super) fn open_requests(&self) -> usize {
        self.requests.len() + self.counts.len() + self.lookups.waiting()
    }

    /// Answers a request from a task of its own.
    pub(super) fn answer_later(
        &mut self,
        id: RequestId,
        result: impl Future<Output = Result<Response, ErrorBody>> + Send + 'static,
    ) {
        let outbox = Arc::clone(&self.outbox);
        self.requests.spawn(async move {
            outbox.push(answer(id, result.await));
            Finished::Other
        });
    }

    pub(super) fn answer(&self, id: RequestId, result: Result<Response, ErrorBody>) {
        self.outbox.push(answer(id, result));
    }
}

pub(super) fn answer(id: RequestId, result: Result<Response, ErrorBody>) -> BrokerFrame {
    match result {
        Ok(response) => BrokerFrame::Response { id, response },
        Err(error) => BrokerFrame::Failure { id, error },
    }
}

/// An eavesdropper could use stored credentials to guess passwords offline and to impersonate a
/// broker.
fn credentials_need_tls() -> ErrorBody {
    let text = "password credentials are not sent to another machine without TLS; connect with \
                TLS, or over loopback from the broker's own machine, or set plaintext-backups on a \
                trusted network";
    ErrorBody::not_done(ErrorCode::AccessRefused, text)
}
