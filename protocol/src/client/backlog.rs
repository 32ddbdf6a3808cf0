//! Requests about what a queue keeps beside its ready messages: scheduled messages, message groups
//! and a stream's cursors. Only the queue's leader answers them.

use super::Basis;
use super::rules::Permission::ReadQueue;
use super::rules::Source::Shards;
use super::rules::{Rules, needs, reading};
use super::wire::check_ranges;
use crate::frame::FrameError;
use crate::ids::{Offset, OffsetRange, QueueId};
use crate::names::{CursorName, QueueName};
use crate::wire::{Items, wire_struct, wire_table};

/// Maximum entries in each list of a response.
pub const BACKLOG_ENTRIES_MAX: u32 = 1_000;

/// Maximum messages that one request releases or cancels, and maximum ranges in it.
pub const CHANGED_MESSAGES_MAX: u32 = 65_536;

/// Maximum offsets that one request to remove messages names.
pub const REMOVED_MESSAGES_MAX: u32 = 10_000;

wire_table! {
    /// A request about scheduled messages, groups or cursors.
    pub enum BacklogRequest("request") -> Rules {
        /// Lists scheduled messages by due time.
        ListScheduled {
            /// The queue's name.
            queue: QueueName,
            /// The last entry of the previous page.
            after: Option<ScheduledMessage>,
            /// Maximum entries. With 0 the response holds only the total.
            limit: u32,
        } = 60 => reading("browse", queue).lookup(Shards);
        /// Releases or cancels the first [`CHANGED_MESSAGES_MAX`] scheduled messages in `ranges`.
        ChangeScheduled {
            /// The queue's name.
            queue: QueueName,
            /// The queue that the offsets belong to. Another one of that name refuses the request.
            id: QueueId,
            /// Whether to remove the messages instead of releasing them.
            cancel: bool,
            /// Ascending offsets. Those that are not scheduled messages are skipped.
            ranges: Vec<OffsetRange>,
        } = 61 => reading("browse", queue);
        /// Removes chosen messages that no consumer holds. Answered with `Changed`.
        RemoveMessages {
            /// The queue's name.
            queue: QueueName,
            /// The log in which the offsets were browsed.
            basis: Basis,
            /// At most [`REMOVED_MESSAGES_MAX`] ascending offsets.
            ranges: Vec<OffsetRange> [checked check_ranges],
            /// Only count the messages that would be removed.
            dry_run: bool,
        } = 213 => reading("browse", queue).lookup_if(*dry_run, Shards);
        /// Returns a batch of the oldest kept messages to their queue. Answered with `Changed`,
        /// which counts 0 only if the queue keeps none or `max` is 0.
        RedriveKept {
            /// The queue's name.
            queue: QueueName,
            /// The most messages to return. The leader may take fewer.
            max: u64,
        } = 239 => reading("browse", queue).audited("redrive kept messages of", queue);
        /// Describes the groups of a grouped queue.
        DescribeGroups {
            /// The queue's name.
            queue: QueueName,
            /// Maximum entries in each list.
            limit: u32,
        } = 62 => needs(ReadQueue(queue)).lookup(Shards);
        /// Creates or moves cursors, except those that an acking reader holds. Answered with
        /// `Changed`, which counts the cursors for which the stream had no room.
        StoreOffsets {
            /// The stream's name.
            queue: QueueName,
            /// The stream that the offsets belong to. Another one of that name refuses the request.
            id: QueueId,
            /// Each cursor, with the offset of its first unprocessed message.
            offsets: Vec<(CursorName, Offset)>,
            /// For each of them, the cluster time at which its client sent it. A late store does
            /// not replace a newer one.
            sent_ms: Option<Vec<u64>> [optional],
        } = 225 => reading("browse", queue).for_relays();
        /// Describes a stream and its cursors.
        DescribeStream {
            /// The stream's name.
            queue: QueueName,
        } = 63, take: take_describe_stream => needs(ReadQueue(queue)).lookup(Shards).for_relays();
        /// `DescribeStream` with only these cursors.
        DescribeCursors {
            /// The stream's name.
            queue: QueueName,
            /// The cursors of interest.
            cursors: Vec<CursorName>,
        } as 63 => needs(ReadQueue(queue)).lookup(Shards).for_relays();
        /// Creates, moves or deletes a cursor that has no reader. Answered with `Changed`, which
        /// counts 1 if the cursor existed.
        SetCursor {
            /// The stream's name.
            queue: QueueName,
            /// The cursor's name.
            cursor: CursorName,
            /// Where its next reader starts. `None` deletes it.
            offset: Option<Offset>,
        } = 64 => reading("browse", queue);
    }
}

impl BacklogRequest {
    /// The queue that the request is about.
    #[must_use]
    pub fn queue(&self) -> &QueueName {
        match self {
            BacklogRequest::ListScheduled { queue, .. }
            | BacklogRequest::ChangeScheduled { queue, .. }
            | BacklogRequest::RemoveMessages { queue, .. }
            | BacklogRequest::RedriveKept { queue, .. }
            | BacklogRequest::DescribeGroups { queue, .. }
            | BacklogRequest::StoreOffsets { queue, .. }
            | BacklogRequest::DescribeStream { queue }
            | BacklogRequest::DescribeCursors { queue, .. }
            | BacklogRequest::SetCursor { queue, .. } => queue,
        }
    }

    /// Whether the request changes the queue.
    #[must_use]
    pub fn is_change(&self) -> bool {
        matches!(
            self,
            BacklogRequest::ChangeScheduled { .. }
                | BacklogRequest::RemoveMessages { dry_run: false, .. }
                | BacklogRequest::RedriveKept { .. }
                | BacklogRequest::StoreOffsets { .. }
                | BacklogRequest::SetCursor { .. }
        )
    }
}

wire_table! {
    /// The response to the [`BacklogRequest`] in the same position.
    pub enum BacklogResponse("response") {
        /// A page of scheduled messages.
        Scheduled(page: ScheduledPage) = 60;
        /// The change is committed.
        Changed {
            /// The number of messages that were released, cancelled, removed or redriven.
            messages: u64,
        } = 61;
        /// A queue's groups.
        Groups(report: GroupsReport) = 62;
        /// A stream and its cursors.
        Stream(report: StreamReport) = 63;
    }
}

/// The retained messages of a stream, and its cursors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamReport {
    /// The offset of the oldest retained message. It equals `end` if there is none.
    pub first: u64,
    /// The offset that the next message gets.
    pub end: u64,
    /// The disk space of the retained messages on one replica.
    pub bytes: u64,
    /// The attached readers, including standbys.
    pub readers: u32,
    /// The cursors, by name.
    pub cursors: Vec<CursorSummary>,
}

/// One cursor of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorSummary {
    /// Its name.
    pub name: CursorName,
    /// The offset of the first message that is not acknowledged.
    pub offset: u64,
    /// The retained messages from that offset on.
    pub lag: u64,
    /// Its readers. One is active, and the others are standbys.
    pub readers: u32,
    /// It was set to offset 0 on purpose, which the stream protocol cannot tell its consumers.
    pub replays: bool,
}

impl CursorSummary {
    /// A cursor with these figures.
    #[must_use]
    pub fn new(name: CursorName, offset: u64, lag: u64, readers: u32) -> CursorSummary {
        CursorSummary { name, offset, lag, readers, replays: false }
    }
}

/// A message that is not due yet. Ordered by due time, then by offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScheduledMessage {
    /// The due time in milliseconds since the Unix epoch, by the queue's clock.
    pub due_ms: u64,
    /// The message's offset.
    pub offset: Offset,
}

/// A page of a queue's scheduled messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledPage {
    /// The queue.
    pub queue: QueueId,
    /// Every message so far has a lower offset.
    pub end: Offset,
    /// The number of scheduled messages in the queue.
    pub total: u64,
    /// The earliest ones, in order.
    pub messages: Vec<ScheduledMessage>,
}

/// One group of a queue. Its key is in each of its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSummary {
    /// The offset of its oldest message.
    pub head: Offset,
    /// The offset of its newest message.
    pub tail: Offset,
    /// Its unsettled messages, including the head.
    pub messages: u64,
    /// If the head waits for a retry, when that is due, in milliseconds since the Unix epoch.
    pub retry_at_ms: Option<u64>,
}

/// The groups of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupsReport {
    /// The queue's [`GroupBy`](crate::groups::GroupBy), as text.
    pub group_by: String,
    /// The number of groups that have an unsettled message.
    pub groups: u64,
    /// The number of groups whose head waits for a retry.
    pub retrying_groups: u64,
    /// The groups with the most messages, longest first.
    pub longest: Vec<GroupSummary>,
    /// The groups whose head waits for a retry, oldest first.
    pub retrying: Vec<GroupSummary>,
}

wire_struct!(StreamReport { first, end, bytes, readers, cursors });
wire_struct!(CursorSummary { name, offset, lag, readers; replays });
wire_struct!(ScheduledMessage { due_ms, offset });
wire_struct!(ScheduledPage { queue, end, total, messages });
wire_struct!(GroupSummary { head, tail, messages, retry_at_ms });
wire_struct!(GroupsReport { group_by, groups, retrying_groups, longest, retrying });

fn take_describe_stream(items: &mut Items<'_>) -> Result<BacklogRequest, FrameError> {
    let queue = items.next("DescribeStream.queue")?;
    Ok(match items.next_or_default("DescribeStream.cursors")? {
        Some(cursors) => BacklogRequest::DescribeCursors { queue, cursors },
        None => BacklogRequest::DescribeStream { queue },
    })
}
