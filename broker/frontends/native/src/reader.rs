//! Attaching a reader of a stream to a connection. From then on it is a consumer like any other.

use std::sync::Arc;

use bellwether_protocol::client::{AttachReader, ConsumerTerms};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{QueueId, RequestId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::shard::input::{AttachConsumer, ConsumerSink, ShardInput};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use super::Service;
use super::attach::await_attach;
use super::session::{Finished, Session};
use super::shard_requests::find_led_queue;

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    pub(super) fn attach_reader(&mut self, id: RequestId, wanted: AttachReader) {
        let AttachReader { consumer, stream, prefetch, prefetch_bytes, claim, terms, any_replica } =
            wanted;
        let any_replica = any_replica && terms.cursor.is_none();
        let prefetch = prefetch.min(self.admission.prefetch_max());
        let plain = ConsumerTerms::default();
        let outlet = match self.register_consumer(id, consumer, stream, prefetch, plain) {
            Ok(outlet) => outlet,
            Err(error) => return self.answer(id, Err(error)),
        };
        let (service, host) = (Arc::clone(&self.service), self.host.clone());
        self.requests.spawn(async move {
            let queue = match find_stream(&service, &host, &outlet.queue_name, any_replica).await {
                Ok(queue) => queue,
                Err(error) => {
                    outlet.fail_attach(error);
                    return Finished::Other;
                }
            };
            outlet.set_queue(queue);
            let (reply, attached) = oneshot::channel();
            let attach = AttachConsumer {
                queue,
                consumer: outlet.key,
                prefetch,
                prefetch_bytes,
                claim: claim.map(Box::new),
                history: None,
                priority: 0,
                terms: plain,
                sink: Arc::clone(&outlet) as Arc<dyn ConsumerSink>,
                reply,
            };
            let terms = Box::new(terms);
            service
                .send_to(
                    queue,
                    ShardInput::AttachReader {
                        attach: Box::new(attach),
                        terms,
                        flow: None,
                        any_replica,
                    },
                )
                .await;
            await_attach(&service, &outlet, queue, attached).await;
            Finished::Other
        });
    }
}

/// Resolves a stream that this broker may serve. Otherwise the error names the broker to read from.
async fn find_stream(
    service: &Service,
    host: &VirtualHost,
    name: &QueueName,
    any_replica: bool,
) -> Result<QueueId, ErrorBody> {
    let not_leader = match find_led_queue(service, host, name).await {
        Err(error) if any_replica && error.code == ErrorCode::NotLeader => error,
        found => return found,
    };
    let catalog = &service.catalog;
    let Some(stream) = catalog.queue_named(host, name) else { return Err(not_leader) };
    match catalog.follower_to_read(stream) {
        Some(follower) if follower.incarnation.broker == catalog.me() => Ok(stream),
        Some(follower) => Err(ErrorBody { leader: Some(follower.address()), ..not_leader }),
        None => Err(not_leader),
    }
}
