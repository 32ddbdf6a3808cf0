//! Session caps on a topic log's leader: it decides at the append which messages a full MQTT session
//! refuses. It stores all of them, marks those that it confirms, and names the others in its answer.
//!
//! *Invariants:* no session drops a marked message at its cap. A resend gets the answer of its
//! original, or else is checked against the sessions after its commit (guarantee G20).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Offset, Seq, SeqRange};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::ProducerName;
use bellwether_topics::Content;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::full_sessions::{contents_of, refusal, refused_ranges};
use crate::shard::input::{PublishOrigin, QueuePublish};

/// A record of marked messages ends before this size, which a keyed record may have.
const RECORD_BYTES_MAX: usize = 128 * 1024;

/// A term remembers the answers of this many producers, and this many refused ranges of each.
const PRODUCERS_MAX: usize = 1024;
const RANGES_MAX: usize = 64;

/// What a topic log's leader has decided in its term.
#[derive(Default)]
pub(super) struct SessionCaps {
    /// The stream offset after the last message that this term has appended.
    appended_end: Offset,
    answers: HashMap<ProducerName, Answers>,
}

/// The answers to one producer's messages in `known`.
struct Answers {
    known: SeqRange,
    refused: VecDeque<SeqRange>,
}

/// Turns the confirm of a publish into the refusal of some of its messages.
struct Refusing {
    refused: Vec<SeqRange>,
    publisher: Arc<dyn PublishOrigin>,
}

impl ReplicatedLog {
    /// Appends a new publish that a full session may refuse. Returns the end of the log.
    pub(super) fn enqueue_for_sessions(
        &mut self,
        ctx: &mut ShardContext,
        publish: &mut QueuePublish,
    ) -> Offset {
        let Some(sessions) = ctx.environment.sessions.clone() else {
            return self.enqueue(ctx, publish, 0);
        };
        let contents = contents_of(publish, ctx.brokers.escapes_sparkplug);
        let decision = match self.needs_screening(publish) {
            true => None,
            false => sessions.decide(self.id, &contents, self.next_stream_offset()),
        };
        let refused = decision.as_ref().map(|it| refused_ranges(publish.first, it));
        if let (Some(term), Some(producer)) = (&mut self.term, &publish.producer) {
            term.session_caps.remember(producer, numbers(publish), refused.as_deref());
        }
        match refused {
            Some(refused) => refuse_at_commit(publish, refused),
            None => sessions.check_after_commit(publish, false),
        }
        match decision {
            Some(is_refused) if is_refused.contains(&false) => {
                self.enqueue_marked(ctx, publish, &contents, &is_refused)
            }
            Some(_) | None => self.enqueue(ctx, publish, 0),
        }
    }

    /// Keeps the confirm of a resend from covering a message that was refused.
    pub(super) fn repeat_session_answer(&self, ctx: &ShardContext, publish: &mut QueuePublish) {
        let remembered = self.term.as_ref().zip(publish.producer.as_ref());
        let refused = remembered
            .and_then(|(term, producer)| term.session_caps.refused(producer, numbers(publish)));
        match (refused, &ctx.environment.sessions) {
            (Some(refused), _) => refuse_at_commit(publish, refused),
            (None, Some(sessions)) => sessions.check_after_commit(publish, true),
            (None, None) => {}
        }
    }

    /// Counts messages that are about to be appended to a topic log.
    pub(super) fn count_stream_offsets(&mut self, messages: u32) {
        let end = self.next_stream_offset().plus(messages.into());
        if let Some(term) = &mut self.term {
            term.session_caps.appended_end = end;
        }
    }

    fn next_stream_offset(&self) -> Offset {
        let applied = self.machine.stream_offsets().end;
        self.term.as_ref().map_or(applied, |term| term.session_caps.appended_end.max(applied))
    }

    fn enqueue_marked(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        contents: &[Content],
        is_refused: &[bool],
    ) -> Offset {
        let mut all = self.record_of(ctx, publish, 0, publish.messages.clone());
        let mut wrapped = std::iter::zip(contents, is_refused)
            .map(|(content, is_refused)| (content, content.wrap_decided(!is_refused)))
            .peekable();
        while let Some((first, (exchange, _))) = wrapped.peek() {
            let (key, exchange) = (first.routing_key.clone(), exchange.clone());
            let mut block = MessageBlock::builder();
            while let Some((content, (_, body))) = wrapped.next_if(|(content, (_, body))| {
                let bytes = body.len() + content.headers.as_ref().map_or(0, |it| it.len());
                let fits = block.len() + bytes < RECORD_BYTES_MAX
                    && block.has_room_for_key(&key, &content.routing_key);
                fits || block.is_empty()
            }) {
                block.push_key(&key, &content.routing_key);
                block.push_with_properties(content.headers.as_deref(), &body, content.properties);
            }
            let messages = block.finish();
            let mut part = all.split_to(messages.count());
            (part.exchange, part.routing_key, part.messages) = (exchange, key, messages);
            self.append_enqueue(ctx, part);
        }
        ctx.logs.end(self.id)
    }
}

impl SessionCaps {
    /// Notes the answer to new messages. Without `refused`, the leader has not decided.
    fn remember(&mut self, producer: &ProducerName, sent: SeqRange, refused: Option<&[SeqRange]>) {
        // Lower numbers are new only if the log has forgotten the producer.
        let has_restarted =
            self.answers.get(producer).is_some_and(|it| sent.first <= it.known.last);
        if has_restarted || refused.is_none() {
            self.answers.remove(producer);
        }
        let Some(refused) = refused else { return };
        if self.answers.len() >= PRODUCERS_MAX && !self.answers.contains_key(producer) {
            self.answers.clear();
        }
        let new = || Answers { known: sent, refused: VecDeque::new() };
        let answers = self.answers.entry(producer.clone()).or_insert_with(new);
        answers.known.last = sent.last;
        for range in refused {
            answers.add(*range);
        }
    }

    /// Those of the `resent` messages that were refused, if this term knows the answers to all.
    fn refused(&self, producer: &ProducerName, resent: SeqRange) -> Option<Vec<SeqRange>> {
        let Answers { known, refused } = self.answers.get(producer)?;
        if resent.first < known.first || resent.last > known.last {
            return None;
        }
        let overlap = |range: &SeqRange| {
            let (first, last) = (range.first.max(resent.first), range.last.min(resent.last));
            (first <= last).then_some(SeqRange { first, last })
        };
        Some(refused.iter().filter_map(overlap).collect())
    }
}

impl Answers {
    fn add(&mut self, range: SeqRange) {
        match self.refused.back_mut() {
            Some(last) if last.last.0 + 1 == range.first.0 => last.last = range.last,
            Some(_) | None => self.refused.push_back(range),
        }
        if self.refused.len() > RANGES_MAX
            && let Some(forgotten) = self.refused.pop_front()
        {
            self.known.first = Seq(forgotten.last.0 + 1);
        }
    }
}

impl PublishOrigin for Refusing {
    fn outcomes(&self, mut outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        for (token, result) in outcomes.iter_mut().filter(|(_, result)| result.is_ok()) {
            self.publisher.duplicates(*token, self.refused.clone());
            *result = Err(refusal());
        }
        self.publisher.outcomes(outcomes);
    }
}

fn refuse_at_commit(publish: &mut QueuePublish, refused: Vec<SeqRange>) {
    if !refused.is_empty() {
        publish.origin = Arc::new(Refusing { refused, publisher: Arc::clone(&publish.origin) });
    }
}

/// The sequence numbers of a publish, which has at least one message.
fn numbers(publish: &QueuePublish) -> SeqRange {
    let later = u64::from(publish.messages.count()) - 1;
    SeqRange { first: publish.first, last: Seq(publish.first.0.saturating_add(later)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, last: u64) -> SeqRange {
        SeqRange { first: Seq(first), last: Seq(last) }
    }

    #[test]
    fn resend_gets_the_answer_of_its_original() {
        let (mut caps, producer) = (SessionCaps::default(), "sensor".parse().unwrap());
        caps.remember(&producer, range(3, 6), Some(&[range(5, 6)]));
        caps.remember(&producer, range(7, 9), Some(&[range(7, 7)]));
        assert_eq!(caps.refused(&producer, range(3, 4)), Some(vec![]));
        assert_eq!(caps.refused(&producer, range(6, 9)), Some(vec![range(6, 7)]));
        assert_eq!(caps.refused(&producer, range(2, 3)), None);
        assert_eq!(caps.refused(&producer, range(9, 10)), None);
    }

    #[test]
    fn forgotten_or_undecided_message_never_counts_as_confirmed() {
        let (mut caps, producer) = (SessionCaps::default(), "sensor".parse().unwrap());
        for first in (1..).step_by(2).take(RANGES_MAX + 1) {
            caps.remember(&producer, range(first, first + 1), Some(&[range(first, first)]));
        }
        assert_eq!(caps.refused(&producer, range(1, 1)), None);
        assert_eq!(caps.refused(&producer, range(3, 3)), Some(vec![range(3, 3)]));
        caps.remember(&producer, range(500, 500), None);
        caps.remember(&producer, range(501, 501), Some(&[]));
        assert_eq!(caps.refused(&producer, range(500, 500)), None);
    }
}
