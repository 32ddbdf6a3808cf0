//! Browsing: reads a queue's waiting messages without consuming them. Only committed messages are
//! shown, and only under the lease, because a deposed leader could show messages that its successor
//! has settled.

use bellwether_coordinator::records::QueueDefinition;
use bellwether_journal::ReadResult;
use bellwether_log::Batch;
use bellwether_protocol::client::{HeldRun, MessageStates};
use bellwether_protocol::deduplication::Marker;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};
use bellwether_protocol::saved::PAGE_BYTES;
use bellwether_queue::{BROWSE_RUNS_MAX, BrowsedRun, ClockOffsets, ExportedRun, Queue};
use tokio::sync::oneshot;

use super::backup::pause_ended_error;
use super::cut::missing_cut_error;
use super::{ReplicatedLog, Term};
use crate::names::QueueKind;
use crate::names::shell_quote::{quote_for_shell, vhost_flag};
use crate::shard::background_io::ReadReservation;
use crate::shard::context::ShardContext;
use crate::shard::input::Lease;
use crate::shard::request::send_reply;

/// The messages to browse.
#[derive(Clone, Copy, Debug)]
pub struct BrowseRange {
    pub from: Offset,
    /// The end offset. Defaults to the high watermark.
    pub until: Option<Offset>,
    pub messages_max: u64,
    /// Approximate read limit. At least one batch is read.
    pub bytes_max: usize,
}

/// The messages that a page of a backup lists.
#[derive(Clone, Copy, Debug)]
pub enum ExportedMessages {
    InTransfer,
    /// All others that the queue has.
    Stored,
    /// Those, and the ones that have left since this holder's cut began.
    OfCut(u64),
}

/// The messages found and the batches that hold them.
pub struct BrowseResult {
    pub epoch: Epoch,
    /// Must be checked again before the result is sent.
    pub lease: Lease,
    /// The matching messages, up to the limit of one request.
    pub shown: Vec<BrowsedRun>,
    /// The parts of `shown` that are not ready. `None` for a stream or a backup.
    pub states: Option<MessageStates>,
    /// Takes the place of `shown` for a backup.
    pub exported: Vec<ExportedRun>,
    /// `shown` is complete up to this offset.
    pub next: Offset,
    pub high_watermark: Offset,
    /// The batches for a prefix of `shown`.
    pub batches: Vec<Batch>,
    pub clock_offsets: ClockOffsets,
    /// For the messages that are shown, if the queue deduplicates.
    pub marker: Option<Marker>,
    /// In a stream, the stream offsets that `shown` begins at and that the stream ends at.
    pub stream_offsets: Option<OffsetRange>,
    /// The memory reservation for `batches`, if they were read from disk.
    pub held: Option<ReadReservation>,
}

/// The reply channel of a browse request.
pub type BrowseReply = oneshot::Sender<Result<Box<BrowseResult>, ErrorBody>>;

/// Read access to a queue's messages. It exists only while the leader serves under its lease.
pub(crate) struct Browser<'a> {
    ctx: &'a ShardContext,
    definition: &'a QueueDefinition,
    machine: &'a Queue,
    term: &'a Term,
    clock_offsets: &'a ClockOffsets,
    marker: Option<Marker>,
}

impl<'a> Browser<'a> {
    pub fn open(log: &'a ReplicatedLog, ctx: &'a ShardContext) -> Result<Browser<'a>, ErrorBody> {
        let term = log.current_term().filter(|_| log.is_serving() && log.may_append());
        let Some(term) = term else { return Err(log.not_leader(ctx)) };
        if !term.lease().is_valid(ctx.now) {
            return Err(no_lease_error(log.name().as_str()));
        }
        Ok(Browser {
            ctx,
            definition: log.definition(),
            machine: log.machine(),
            term,
            clock_offsets: log.clock_offsets(),
            marker: log.marker(ctx),
        })
    }

    /// `held` lists the messages in a range that consumers hold.
    pub fn browse(
        &self,
        look: BrowseRange,
        held: impl FnOnce(OffsetRange) -> Vec<HeldRun>,
        reply: BrowseReply,
    ) {
        let mut browsing = self.select(look);
        if let Some(last) = browsing.shown.last().filter(|_| !self.is_stream()) {
            let within = OffsetRange::new(look.from, last.run.end);
            let mut states = MessageStates { held: held(within), ..self.waiting_states(within) };
            // The page ends early if its states would not fit a response.
            let mut starts: Vec<Offset> = states.starts().collect();
            starts.sort_unstable();
            if let Some(&end) = starts.get(BROWSE_RUNS_MAX) {
                states.truncate(end);
                browsing = self.select(BrowseRange { until: Some(end), ..look });
            }
            browsing.states = Some(states);
        }
        self.read_for(browsing, look.bytes_max, reply);
    }

    fn waiting_states(&self, within: OffsetRange) -> MessageStates {
        let mut states = self.machine.waiting_states(within);
        for (_, at_ms) in &mut states.retries {
            *at_ms = at_ms.saturating_add_signed(self.clock_offsets.current().offset_ms);
        }
        states
    }

    /// Reads a page of a backup.
    pub fn export(&self, which: ExportedMessages, within: OffsetRange, reply: BrowseReply) {
        let nothing = BrowseRange { from: Offset(0), until: None, messages_max: 0, bytes_max: 0 };
        let mut browsing = self.select(nothing);
        browsing.exported = match which {
            ExportedMessages::InTransfer => self.machine.export_transfers(within),
            ExportedMessages::OfCut(holder) if !self.machine.pauses().contains(&holder) => {
                return send_reply(reply, Err(pause_ended_error(&self.definition.name)));
            }
            // Nothing leaves a paused stream, so its cut has no messages of its own.
            ExportedMessages::Stored | ExportedMessages::OfCut(_) if self.is_stream() => {
                self.machine.export_stream(within)
            }
            ExportedMessages::Stored => self.machine.export(within),
            ExportedMessages::OfCut(holder) => match self.machine.export_cut(holder, within) {
                Ok(runs) => runs,
                Err(why) => {
                    return send_reply(reply, Err(missing_cut_error(&self.definition.name, why)));
                }
            },
        };
        self.read_for(browsing, PAGE_BYTES, reply);
    }

    fn read_for(&self, mut browsing: Box<BrowseResult>, bytes_max: usize, reply: BrowseReply) {
        let shown = browsing.shown.iter().map(|shown| shown.run);
        let ranges: Vec<_> = shown.chain(browsing.exported.iter().map(|it| it.run)).collect();
        let annotations = self.machine.annotations_in(ranges.iter().copied());
        let id = self.definition.queue;
        match self.ctx.logs.read_live(id, &ranges, bytes_max) {
            ReadResult::Ready(batches) => {
                browsing.batches = batches;
                annotations.apply_to_batches(&mut browsing.batches);
                send_reply(reply, Ok(browsing));
            }
            ReadResult::OnDisk(request) => {
                self.ctx.background_io.browse(id, request, browsing, annotations, reply);
            }
            ReadResult::Gone => {
                let text = format!(
                    "unsettled messages of queue {} are missing from this broker's log; \
                     see `bellwether queue explain{} {}`",
                    self.definition.name,
                    vhost_flag(&self.definition.virtual_host),
                    quote_for_shell(self.definition.name.as_str())
                );
                send_reply(reply, Err(ErrorBody::not_done(ErrorCode::NotLeader, text)));
            }
        }
    }

    fn is_stream(&self) -> bool {
        QueueKind::of(self.definition.queue).is_stream()
    }

    /// Finds the messages, and reads no batch yet.
    fn select(&self, mut look: BrowseRange) -> Box<BrowseResult> {
        let stream_offsets = self.is_stream().then(|| {
            let OffsetRange { first, end } = self.machine.stream_offsets();
            OffsetRange { first: look.from.max(first), end }
        });
        if stream_offsets.is_some() {
            look.from = self.machine.to_log_offset(look.from);
            look.until = look.until.map(|until| self.machine.to_log_offset(until));
        }
        let high_watermark = self.machine.applied();
        let until = look.until.map_or(high_watermark, |until| until.min(high_watermark));
        let within = OffsetRange::new(look.from.min(until), until);
        let (shown, next) = self.machine.browse(within, look.messages_max);
        Box::new(BrowseResult {
            states: None,
            epoch: self.term.epoch(),
            lease: self.term.lease().clone(),
            shown,
            next: next.max(look.from),
            high_watermark,
            exported: Vec::new(),
            batches: Vec::new(),
            clock_offsets: self.clock_offsets.clone(),
            marker: self.marker.clone(),
            stream_offsets,
            held: None,
        })
    }
}

/// A retryable error: lease grants arrive several times a second, and if they stop, another broker
/// soon leads.
pub fn no_lease_error(queue: &str) -> ErrorBody {
    let text = format!(
        "queue {queue} cannot be browsed right now: its leader is waiting for lease grants from \
         the other in-sync replicas; try again"
    );
    ErrorBody::not_done(ErrorCode::NotLeader, text)
}
