//! Attaching a reader of a stream to a connection. From then on it is a consumer like any other.

use std::sync::Arc;

use bellwether_protocol::client::{AttachReader, ConsumerTerms};
use bellwether_protocol::ids::RequestId;
use bellwether_shard::shard::input::{AttachConsumer, ConsumerSink, ShardInput};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use super::attach::await_attach;
use super::session::{Finished, Session};
use super::shard_requests::find_led_queue;

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    pub(super) fn attach_reader(&mut self, id: RequestId, wanted: AttachReader) {
        let AttachReader { consumer, stream, prefetch, prefetch_bytes, claim, terms } = wanted;
        let plain = ConsumerTerms::default();
        let outlet = match self.register_consumer(id, consumer, stream, prefetch, plain) {
            Ok(outlet) => outlet,
            Err(error) => return self.answer(id, Err(error)),
        };
        let (service, host) = (Arc::clone(&self.service), self.host.clone());
        self.requests.spawn(async move {
            let queue = match find_led_queue(&service, &host, &outlet.queue_name).await {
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
                prefetch: prefetch.min(service.limits.prefetch_max),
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
                    ShardInput::AttachReader { attach: Box::new(attach), terms, flow: None },
                )
                .await;
            await_attach(&service, &outlet, queue, attached).await;
            Finished::Other
        });
    }
}
