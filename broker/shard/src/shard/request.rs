//! The requests that a queue's kind answers: everything from consumers, and purges. Publishes and
//! replication go to the log instead.

use bellwether_protocol::client::{BacklogRequest, BacklogResponse, Flow, RelayCounts};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::stream::ReadTerms;
use tokio::sync::oneshot;

use super::dead_letter_port::TransferResult;
use super::input::{
    AttachConsumer, BackupInput, Closing, ConsumerExtend, ConsumerKey, ConsumerRelease,
    ConsumerSettle, ConsumerTake,
};
use super::relayed::Relayed;

pub type Reply<T> = oneshot::Sender<Result<T, ErrorBody>>;

/// A request for one queue. [`ShardInput`](super::input::ShardInput) describes each.
pub enum Request {
    /// The second field is `None` for a native consumer.
    Attach(AttachConsumer, Option<Relayed>),
    AttachReader(AttachConsumer, Option<Relayed>, Box<ReadTerms>),
    Regulate {
        consumer: ConsumerKey,
        flow: Flow,
        reply: Reply<()>,
    },
    Counts {
        touch: bool,
        committed: bool,
        reply: Reply<RelayCounts>,
    },
    Detach(ConsumerKey),
    Close {
        consumer: ConsumerKey,
        closing: Closing,
    },
    Settle(ConsumerSettle),
    Pull {
        consumer: ConsumerKey,
        messages: u32,
        waits: bool,
    },
    Extend(ConsumerExtend),
    Release(ConsumerRelease),
    Take(ConsumerTake),
    Drained(ConsumerKey),
    TransferFinished(TransferResult),
    Purge(Reply<u64>),
    Backlog(Box<BacklogRequest>, Reply<BacklogResponse>),
    Backup(Box<BackupInput>),
}

impl Request {
    /// Answers a request that nothing here serves. One without a reply channel is dropped: its
    /// consumer was closed when the queue or the leadership ended.
    pub fn refuse(self, error: impl FnOnce() -> ErrorBody) {
        match self {
            Request::Attach(AttachConsumer { reply, .. }, _)
            | Request::AttachReader(AttachConsumer { reply, .. }, ..)
            | Request::Regulate { reply, .. }
            | Request::Release(ConsumerRelease { reply, .. })
            | Request::Extend(ConsumerExtend { reply, .. }) => send_reply(reply, Err(error())),
            Request::Counts { reply, .. } => send_reply(reply, Err(error())),
            Request::Take(take) => send_reply(take.reply, Err(error())),
            Request::Purge(reply) => send_reply(reply, Err(error())),
            Request::Backlog(_, reply) => send_reply(reply, Err(error())),
            Request::Backup(input) => send_reply(input.reply, Err(error())),
            Request::Detach(_)
            | Request::Close { .. }
            | Request::Settle(_)
            | Request::Pull { .. }
            | Request::Drained(_)
            | Request::TransferFinished(_) => {}
        }
    }
}

/// Sends a reply, ignoring a requester that has gone away.
pub(crate) fn send_reply<T>(reply: oneshot::Sender<T>, value: T) {
    if reply.send(value).is_err() {
        tracing::trace!("dropped a reply: the requester is gone");
    }
}
