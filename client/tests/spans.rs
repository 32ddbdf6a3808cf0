//! The client's spans, as `tracing-opentelemetry` exports them. This is a program of its own,
//! because its subscriber adds a header to every message of the process.

#[path = "suite/support/mod.rs"]
mod support;

use std::sync::mpsc::{SyncSender, sync_channel};

use bellwether_client::Verdict;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use opentelemetry::trace::{SpanContext, Status, TraceContextExt as _, TracerProvider as _};
use opentelemetry::{Context, KeyValue, SpanId, TraceFlags, TraceId};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use support::{brokers, client_builder, connected, consuming, producing, soon};
use tracing::Instrument as _;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::prelude::*;

#[derive(Debug)]
struct InMemory(SyncSender<SpanData>);

impl SpanExporter for InMemory {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        batch.into_iter().for_each(|span| self.0.send(span).unwrap());
        Ok(())
    }
}

#[tokio::test]
async fn process_is_linked_to_its_send_and_failures_set_the_status() {
    let (exported, spans) = sync_channel(100);
    let provider = SdkTracerProvider::builder().with_simple_exporter(InMemory(exported)).build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
    tracing_subscriber::registry().with(layer).init();
    let next_span = |name: &str| spans.try_iter().find(|span| span.name == name).unwrap();

    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, handle) = producing(&mut session, client.producer().to_queue("orders")).await;
    let state = "vendor=1,other=2".parse().unwrap();
    let caller = SpanContext::new(
        TraceId::from(7_u128),
        SpanId::from(8_u64),
        TraceFlags::SAMPLED,
        true,
        state,
    );
    let request = tracing::info_span!("request");
    request.set_parent(Context::new().with_remote_span_context(caller)).unwrap();
    let receipt = producer.send("apples").instrument(request).await.unwrap();
    let published = session.publish().await;
    session.confirm(handle, 1, 1).await;
    soon("the confirm", receipt).await.unwrap();
    let send = next_span("send orders");
    assert_eq!(send.status, Status::Unset);

    let receipt = producer.send("plums").await.unwrap();
    session.publish().await;
    let refusal = ErrorBody::not_done(ErrorCode::NoSuchQueue, "no queue orders");
    session.fail_publish(handle, 2, 2, refusal).await;
    let error = soon("the refusal", receipt).await.unwrap_err();
    let refused = next_span("send orders");
    assert_eq!(refused.status, Status::error(error.to_string()));
    assert!(refused.attributes.contains(&KeyValue::new("error.type", "no_such_queue")));

    let (consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver_block(handle, 1, 0, published.messages).await;
    tokio::spawn(consumer.run(async |_| Verdict::Reject));
    session.settle().await;
    let process = next_span("process orders");
    assert_eq!(process.links[0].span_context.span_id(), send.span_context.span_id());
    assert_eq!(process.span_context.trace_id(), send.span_context.trace_id());
    assert_eq!(process.status, Status::error("the handler rejected the message"));
    assert!(process.attributes.contains(&KeyValue::new("error.type", "rejected")));
    assert_eq!(process.span_context.trace_state().header(), "vendor=1,other=2");
}
