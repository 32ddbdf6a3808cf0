//! The batch format: a checksummed header followed by one encoded log record.

use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId};
use bytes::{BufMut, Bytes, BytesMut};
use uuid::Uuid;

use crate::delivery_window::DeliveryWindow;
use crate::payload;
use crate::record::{Record, RecordError, RecordKind};

/// Length of the header in bytes.
///
/// ```text
/// | length: u32 | crc32c: u32 | version: u8 | kind: u8 | window: u16 | queue: 16 bytes
/// | epoch: u64 | base: u64 | count: u32 | payload: length - 48 bytes |
/// ```
/// Big-endian. `length` is the length of the whole batch, this field included. The checksum covers
/// every byte after the checksum field. `window` is a [`DeliveryWindow`]. The `payload` module
/// documents each record's layout.
pub const HEADER_BYTES: usize = 48;

/// Maximum batch size: 32 MiB. This is twice the largest message, so a full publish frame or the
/// ranges of a million messages fit. It is half a journal segment, so a batch never spans two.
pub const BATCH_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The format version that this build writes and reads.
const VERSION: u8 = 1;

const CHECKSUM_AT: usize = 4;
/// Position of the first byte that the checksum covers.
const CHECKED_FROM: usize = 8;
const VERSION_AT: usize = 8;
const KIND_AT: usize = 9;
const WINDOW_AT: usize = 10;
const QUEUE_AT: usize = 12;
const EPOCH_AT: usize = 28;
const BASE_AT: usize = 36;
const COUNT_AT: usize = 44;

/// One encoded record of a queue's log, with its epoch and offsets. Cloning shares the bytes.
///
/// *Invariant:* `bytes` is a complete batch with a valid checksum, and its header matches the other
/// fields.
#[derive(Clone, PartialEq, Eq)]
pub struct Batch {
    queue: QueueId,
    epoch: Epoch,
    base: Offset,
    count: u32,
    kind: RecordKind,
    bytes: Bytes,
}

/// Why bytes could not be decoded as a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    #[error("batch is truncated: {have} of {need} bytes")]
    Short { need: usize, have: usize },
    #[error("batch length {0} is below the header size or above the maximum")]
    Length(usize),
    #[error("checksum mismatch: computed {computed:08x}, header has {stored:08x}")]
    Checksum { stored: u32, computed: u32 },
    #[error("unknown batch version {0}")]
    Version(u8),
    #[error("unknown record kind {0}")]
    Kind(u8),
    #[error("invalid offset count for record kind {kind}: expected {allowed}, found {count}")]
    Count { kind: u8, allowed: &'static str, count: u32 },
    #[error("{count} offsets from {base} overflow the offset range")]
    Offsets { base: Offset, count: u32 },
}

impl Batch {
    /// Encodes a record. An enqueue occupies one offset per message; any other record occupies one.
    ///
    /// # Panics
    /// If the record exceeds [`BATCH_BYTES_MAX`] or is an enqueue with no messages. External input
    /// is validated before it gets here.
    #[must_use]
    pub fn encode(queue: QueueId, epoch: Epoch, base: Offset, record: &Record) -> Batch {
        Batch::encode_with_window(queue, epoch, base, record, DeliveryWindow::UNBOUNDED)
    }

    /// Like [`Batch::encode`], with the leader's delivery window.
    ///
    /// # Panics
    /// As [`Batch::encode`].
    #[must_use]
    pub fn encode_with_window(
        queue: QueueId,
        epoch: Epoch,
        base: Offset,
        record: &Record,
        window: DeliveryWindow,
    ) -> Batch {
        let count = record.count();
        assert!(count > 0, "an enqueue must hold at least one message");
        let length = HEADER_BYTES + payload::length(record);
        assert!(
            length <= BATCH_BYTES_MAX,
            "a record of {length} bytes exceeds the limit of {BATCH_BYTES_MAX}"
        );
        let kind = record.kind();

        let mut bytes = BytesMut::with_capacity(length);
        bytes.put_u32(length as u32);
        bytes.put_u32(0); // checksum placeholder, filled in below
        bytes.put_u8(VERSION);
        bytes.put_u8(kind as u8);
        bytes.put_u16(window.0);
        bytes.put_slice(queue.0.as_bytes());
        bytes.put_u64(epoch.0);
        bytes.put_u64(base.0);
        bytes.put_u32(count);
        payload::encode(record, &mut bytes);
        assert_eq!(bytes.len(), length, "the encoded length must match the computed length");
        let checksum = crc32c::crc32c(&bytes[CHECKED_FROM..]);
        bytes[CHECKSUM_AT..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
        Batch { queue, epoch, base, count, kind, bytes: bytes.freeze() }
    }

    /// Splits the first batch off `bytes` without copying. Verifies the length and checksum before
    /// reading any other field. Leaves `bytes` unchanged on error.
    ///
    /// # Errors
    /// [`BatchError`] if `bytes` does not start with a valid batch.
    pub fn decode(bytes: &mut Bytes) -> Result<Batch, BatchError> {
        let have = bytes.len();
        let length = Batch::length(bytes).ok_or(BatchError::Short { need: HEADER_BYTES, have })?;
        if !(HEADER_BYTES..=BATCH_BYTES_MAX).contains(&length) {
            return Err(BatchError::Length(length));
        }
        if have < length {
            return Err(BatchError::Short { need: length, have });
        }
        let stored = u32::from_be_bytes(array(bytes, CHECKSUM_AT));
        let computed = crc32c::crc32c(&bytes[CHECKED_FROM..length]);
        if stored != computed {
            return Err(BatchError::Checksum { stored, computed });
        }
        let batch = Batch::from_checked(bytes.slice(..length))?;
        drop(bytes.split_to(length));
        Ok(batch)
    }

    /// Parses the header of a complete batch whose length and checksum were verified.
    fn from_checked(bytes: Bytes) -> Result<Batch, BatchError> {
        let version = bytes[VERSION_AT];
        if version != VERSION {
            return Err(BatchError::Version(version));
        }
        let number = bytes[KIND_AT];
        let kind = RecordKind::from_number(number).ok_or(BatchError::Kind(number))?;
        let count = u32::from_be_bytes(array(&bytes, COUNT_AT));
        let (is_valid, allowed) =
            if kind.holds_messages() { (count > 0, "one or more") } else { (count == 1, "one") };
        if !is_valid {
            return Err(BatchError::Count { kind: number, allowed, count });
        }
        let base = Offset(u64::from_be_bytes(array(&bytes, BASE_AT)));
        if base.0.checked_add(u64::from(count)).is_none() {
            return Err(BatchError::Offsets { base, count });
        }
        let queue = QueueId(Uuid::from_bytes(array(&bytes, QUEUE_AT)));
        let epoch = Epoch(u64::from_be_bytes(array(&bytes, EPOCH_AT)));
        Ok(Batch { queue, epoch, base, count, kind, bytes })
    }

    /// The batch length stored in the first four bytes of `prefix`, unverified. `None` if `prefix`
    /// is shorter.
    #[must_use]
    pub fn length(prefix: &[u8]) -> Option<usize> {
        prefix.first_chunk().map(|first| u32::from_be_bytes(*first) as usize)
    }

    /// A quick test of whether `bytes` may start with a batch, for a search in damaged data.
    #[must_use]
    pub fn may_start_at(bytes: &[u8]) -> bool {
        bytes.get(VERSION_AT) == Some(&VERSION)
            && bytes.get(KIND_AT).is_some_and(|kind| RecordKind::from_number(*kind).is_some())
    }

    #[must_use]
    pub fn queue(&self) -> QueueId {
        self.queue
    }

    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The batch's first offset.
    #[must_use]
    pub fn base(&self) -> Offset {
        self.base
    }

    /// The number of offsets that the batch occupies.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The offset after the batch's last one.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.base.plus(u64::from(self.count))
    }

    /// The offsets that the batch occupies.
    #[must_use]
    pub fn offsets(&self) -> OffsetRange {
        OffsetRange::new(self.base, self.end())
    }

    #[must_use]
    pub fn kind(&self) -> RecordKind {
        self.kind
    }

    #[must_use]
    pub fn window(&self) -> DeliveryWindow {
        DeliveryWindow(u16::from_be_bytes(array(&self.bytes, WINDOW_AT)))
    }

    /// The encoded batch, header included.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// A copy in an allocation of its own. A decoded batch keeps its whole buffer alive.
    #[must_use]
    pub fn detached(&self) -> Batch {
        Batch { bytes: Bytes::copy_from_slice(&self.bytes), ..*self }
    }

    /// Decodes the record. Messages share the batch's bytes and are not validated here: a batch
    /// from another broker must pass [`Batch::validate_received`] first.
    ///
    /// # Errors
    /// [`RecordError`] if the payload is not a valid record of the batch's kind.
    pub fn record(&self) -> Result<Record, RecordError> {
        payload::decode(self.kind, self.count, self.bytes.slice(HEADER_BYTES..))
    }

    /// The messages of an enqueue in `range` as a new batch, with the same epoch and offsets and
    /// with adjusted sequence numbers. Compaction uses this to keep the live part of a mostly
    /// settled batch.
    ///
    /// # Errors
    /// [`RecordError`] if this is not an enqueue, or `range` is empty or extends outside the batch.
    pub fn slice(&self, range: OffsetRange) -> Result<Batch, RecordError> {
        if range.count() == 0 || range.first < self.base || range.end > self.end() {
            return Err(self.error("the range is empty or outside the batch"));
        }
        if range == self.offsets() && self.kind.holds_messages() {
            return Ok(self.clone());
        }
        match self.record()? {
            Record::Enqueue(mut whole) => {
                // Both casts fit: the range is inside the batch, whose count is a u32.
                drop(whole.split_to((range.first.0 - self.base.0) as u32));
                let record = Record::Enqueue(whole.split_to(range.count() as u32));
                Ok(Batch::encode(self.queue, self.epoch, range.first, &record))
            }
            Record::EpochStart { .. }
            | Record::Settle { .. }
            | Record::Requeue { .. }
            | Record::Purge { .. }
            | Record::Remove { .. }
            | Record::DeadLetter { .. }
            | Record::Transfer(_)
            | Record::TransferProgress { .. }
            | Record::CompleteTransfer { .. }
            | Record::Consumers(_)
            | Record::Release { .. }
            | Record::Trim { .. }
            | Record::Cursors(_)
            | Record::Backup(_)
            | Record::ForgetProducers(_)
            | Record::Annotate(_)
            | Record::Keep { .. }
            | Record::Keys(_)
            | Record::Clock(_)
            | Record::DelayedRequeue { .. } => Err(self.error("only an enqueue can be sliced")),
        }
    }

    pub(crate) fn error(&self, what: &'static str) -> RecordError {
        RecordError { kind: self.kind as u8, what }
    }
}

impl std::fmt::Debug for Batch {
    /// Never prints message bodies.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Batch { queue, epoch, base, count, kind, bytes } = self;
        let length = bytes.len();
        write!(f, "Batch({kind:?} {base}+{count} epoch {epoch} queue {queue}, {length} bytes)")
    }
}

/// The `N` bytes at `at`.
///
/// # Panics
/// If `bytes` is too short. Callers check the length first.
fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("the caller checked the length")
}
