//! OpenTelemetry spans for traced messages in a queue led here. Inactive without `--otlp-endpoint`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::DeliveredRun;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::message::MessageBlock;
use opentelemetry::KeyValue;

use crate::shard::context::ShardContext;
use bellwether_telemetry::traces::{Parent, Step, Traces};

/// Maximum traced messages tracked per queue and stage. Beyond it, some messages get no spans for
/// later stages.
const TRACED_MAX: usize = 1024;

/// A queue's traced messages by stage. When the leader term ends, open spans are reported as
/// aborted.
#[derive(Default)]
pub(super) struct TracedMessages {
    /// Appended but uncommitted messages in log order, with the stage's start time and whether they
    /// are locally durable.
    appended: VecDeque<(Offset, Parent, Instant, bool)>,
    /// Delivered and unsettled.
    out: BTreeMap<Offset, Parent>,
    /// Settled in this turn.
    settling: Vec<(Offset, Parent, Instant)>,
    /// Settled by an uncommitted record. The first offset is that record's end.
    settled: VecDeque<(Offset, Offset, Parent, Instant)>,
}

impl TracedMessages {
    /// Starts tracking the traced messages among those just appended.
    pub(super) fn appended(&mut self, ctx: &ShardContext, base: Offset, messages: &MessageBlock) {
        let Some(traces) = &ctx.environment.traces else { return };
        for (offset, parent) in traces.sampled_messages(base, messages) {
            if self.appended.len() < TRACED_MAX {
                self.appended.push_back((offset, parent, ctx.now, false));
            }
        }
    }

    /// Finishes the append spans below the durable offset `end`.
    pub(super) fn durable(
        &mut self,
        ctx: &ShardContext,
        definition: &QueueDefinition,
        end: Offset,
    ) {
        let Some(traces) = &ctx.environment.traces else { return };
        let durable = self.appended.iter_mut().take_while(|(offset, ..)| *offset < end);
        for (offset, parent, since, is_durable) in durable.filter(|(.., is_durable)| !is_durable) {
            traces.record_span(*parent, Step::Append, *since, span_attributes(definition, *offset));
            (*since, *is_durable) = (ctx.environment.clock_and_ids.now(), true);
        }
    }

    /// Finishes the commit and settle spans up to the committed offset `end`.
    pub(super) fn committed(
        &mut self,
        ctx: &ShardContext,
        definition: &QueueDefinition,
        end: Offset,
    ) {
        let Some(traces) = &ctx.environment.traces else { return };
        while let Some(&(offset, parent, since, _)) = self.appended.front()
            && offset < end
        {
            self.appended.pop_front();
            traces.record_span(parent, Step::Commit, since, span_attributes(definition, offset));
        }
        while let Some(&(record, offset, parent, since)) = self.settled.front()
            && record <= end
        {
            self.settled.pop_front();
            traces.record_span(parent, Step::Settle, since, span_attributes(definition, offset));
        }
    }

    /// Associates this turn's settles with the record that ends at `end`.
    pub(super) fn settles_appended(&mut self, end: Offset) {
        for (offset, parent, since) in self.settling.drain(..) {
            if self.settled.len() < TRACED_MAX {
                self.settled.push_back((end, offset, parent, since));
            }
        }
    }

    /// Records delivery spans for the traced messages in `runs`.
    pub(super) fn delivered(
        &mut self,
        traces: &Traces,
        definition: &QueueDefinition,
        began: Instant,
        runs: &[DeliveredRun],
    ) {
        for run in runs {
            for (offset, parent) in traces.sampled_messages(run.first, &run.messages) {
                traces.record_span(
                    parent,
                    Step::Deliver,
                    began,
                    span_attributes(definition, offset),
                );
                self.out.insert(offset, parent);
                // The oldest entry may have been purged and would otherwise never be removed.
                if self.out.len() > TRACED_MAX {
                    self.out.pop_first();
                }
            }
        }
    }

    /// Reports the spans that were waiting for a commit as aborted, after the leadership was lost.
    pub(super) fn abort(self, traces: &Traces, definition: &QueueDefinition) {
        for (offset, parent, since, is_durable) in self.appended {
            let step = if is_durable { Step::Commit } else { Step::Append };
            traces.record_aborted_span(parent, step, since, span_attributes(definition, offset));
        }
        let settled = self.settled.into_iter().map(|(_, offset, parent, at)| (offset, parent, at));
        for (offset, parent, since) in settled.chain(self.settling) {
            traces.record_aborted_span(
                parent,
                Step::Settle,
                since,
                span_attributes(definition, offset),
            );
        }
    }

    /// Starts the settle spans of the traced messages in `ranges`.
    pub(super) fn settle(&mut self, ranges: &[OffsetRange], now: Instant) {
        if self.out.is_empty() {
            return;
        }
        for range in ranges {
            let traced: Vec<Offset> =
                self.out.range(range.first..range.end).map(|(at, _)| *at).collect();
            for offset in traced {
                if let Some(parent) = self.out.remove(&offset) {
                    self.settling.push((offset, parent, now));
                }
            }
        }
    }
}

fn span_attributes(definition: &QueueDefinition, offset: Offset) -> Vec<KeyValue> {
    vec![
        KeyValue::new("messaging.system", "bellwether"),
        KeyValue::new("messaging.destination.name", definition.name.to_string()),
        KeyValue::new("messaging.message.id", offset.0.to_string()),
    ]
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use opentelemetry::trace::Status;

    use super::*;
    use bellwether_telemetry::metrics::Metrics;

    fn parent() -> Parent {
        Parent::parse("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01").unwrap()
    }

    #[test]
    fn lost_leadership_ends_open_spans_with_an_error() {
        let (sample, metrics) =
            (bellwether_telemetry::traces::ratio::Ratio::ALL, Arc::new(Metrics::default()));
        let (traces, mut spans) = Traces::new(sample, metrics);
        let now = Instant::now();
        let mut traced = TracedMessages::default();
        traced.appended.push_back((Offset(7), parent(), now, true));
        traced.appended.push_back((Offset(8), parent(), now, false));
        traced.settled.push_back((Offset(9), Offset(1), parent(), now));
        traced.settling.push((Offset(2), parent(), now));
        traced.out.insert(Offset(3), parent());
        traced.abort(
            &traces,
            &crate::shard::placeholder_definition(bellwether_protocol::ids::QueueId(
                uuid::Uuid::nil(),
            )),
        );
        let mut ended = Vec::new();
        while let Ok(span) = spans.try_recv() {
            assert!(matches!(span.status, Status::Error { .. }), "{span:?}");
            let id = span.attributes.iter().find(|it| it.key.as_str() == "messaging.message.id");
            ended.push((span.name.to_string(), id.unwrap().value.as_str().into_owned()));
        }
        let expected = [("commit", "7"), ("append", "8"), ("settle", "1"), ("settle", "2")];
        let expected = expected.map(|(step, id)| (format!("bellwether {step}"), id.to_owned()));
        assert_eq!(ended, expected);
    }
}
