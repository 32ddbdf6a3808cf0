//! The messages of a pipeline, and the results that each stage makes of them.

use bellwether_protocol::message::MessageBlock;
use bytes::{Buf, BufMut, Bytes};

/// Large enough that records fill the journal's small segments and miss its cache.
const BODY_BYTES: usize = 100;

/// A job, or the result of one, which is the next stage's job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Job {
    pub id: u64,
    /// The step that has published it, which is unique in the history. 0 for the producer.
    pub step: u64,
}

/// The ids of a job's results, in order. The first stage makes two.
pub(super) fn results_of(stage: usize, id: u64) -> Vec<u64> {
    if stage == 0 { vec![2 * id, 2 * id + 1] } else { vec![id] }
}

pub(super) fn encode(ids: impl IntoIterator<Item = u64>, step: u64) -> MessageBlock {
    let message = |id| {
        let mut body = Vec::with_capacity(BODY_BYTES);
        body.put_u64(id);
        body.put_u64(step);
        body.resize(BODY_BYTES, 0);
        (None, Bytes::from(body))
    };
    MessageBlock::from_messages(ids.into_iter().map(message))
}

pub(super) fn decode(messages: &MessageBlock) -> impl Iterator<Item = Job> + use<> {
    messages.iter().map(|mut it| Job { id: it.body.get_u64(), step: it.body.get_u64() })
}
