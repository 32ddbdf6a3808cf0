//! The answers to a `ReadRemnant` request, which are encoded with postcard. A page's batches follow
//! its list of damaged batches, each with its own checksum.

use bellwether_journal::{DamagedBatches, EpochSpan, Remnant, RemnantPage};
use bellwether_log::Batch;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{
    BrokerId, Epoch, Member, Offset, OffsetRange, POSITION_MAX, StoreId,
};
use bellwether_protocol::reported_log::ReportedLog;
use bellwether_shard::shard::salvage::SalvageStatus;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// What a broker knows about its replica and what is left of the log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Head {
    /// The replica's store id, unless it has stopped or has discarded its log.
    pub store_in_use: Option<u128>,
    /// The end that the log reached before any damage, if that is known.
    pub former_end: Option<u64>,
    /// (Epoch, first offset, end offset), ascending.
    pub epochs: Vec<(u64, u64, u64)>,
    /// The offset of the newest intact checkpoint, and the epoch of the record before it.
    pub checkpoint: Option<(u64, u64)>,
    pub high_watermark: u64,
    /// The replica's own report, if its log is in use. It is encoded after the other fields.
    #[serde(skip)]
    pub reported: Option<ReportedLog>,
}

/// (First offset, end offset, epoch, record kind).
type Damaged = (u64, u64, u64, u8);

impl Head {
    pub(super) fn of(status: Option<SalvageStatus>, remnant: &Remnant) -> Head {
        let span = |span: &EpochSpan| (span.epoch.0, span.offsets.first.0, span.offsets.end.0);
        let in_use = status.filter(|status| status.is_in_use);
        Head {
            store_in_use: in_use.map(|status| status.member.store.0.as_u128()),
            former_end: status.and_then(|status| status.former_end).map(|end| end.0),
            epochs: remnant.epochs().iter().map(span).collect(),
            checkpoint: remnant.checkpoint().map(|kept| (kept.at.0, kept.last_epoch.0)),
            high_watermark: remnant.checkpoint().map_or(0, |kept| kept.high_watermark.0),
            reported: status.and_then(|status| status.reported),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = encode(self);
        if let Some(reported) = &self.reported {
            bytes.extend_from_slice(&reported.encode());
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Head, ErrorBody> {
        let (mut head, rest) = postcard::take_from_bytes::<Head>(bytes).map_err(invalid)?;
        if !rest.is_empty() {
            head.reported =
                Some(ReportedLog::decode(Bytes::copy_from_slice(rest)).map_err(invalid)?);
        }
        let ends = head.epochs.iter().map(|(_, _, end)| *end).chain(head.former_end);
        let ascends = head.epochs.is_sorted_by(|one, next| one.0 < next.0 && one.2 <= next.1)
            && head.epochs.iter().all(|(_, first, end)| first < end);
        match ascends && ends.fold(head.high_watermark, u64::max) <= POSITION_MAX / 4 {
            true => Ok(head),
            false => Err(invalid("its offsets are out of order or too large")),
        }
    }

    pub fn member_in_use(&self, broker: BrokerId) -> Option<Member> {
        Some(Member { broker, store: StoreId(uuid::Uuid::from_u128(self.store_in_use?)) })
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("numbers, strings and lists of them always encode")
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ErrorBody> {
    postcard::from_bytes(bytes).map_err(invalid)
}

pub(super) fn encode_page(page: &RemnantPage) -> Vec<u8> {
    let flat =
        |one: &DamagedBatches| (one.offsets.first.0, one.offsets.end.0, one.epoch.0, one.kind);
    let mut bytes = encode(&page.damaged.iter().map(flat).collect::<Vec<Damaged>>());
    page.batches.iter().for_each(|batch| bytes.extend_from_slice(batch.bytes()));
    bytes
}

pub(super) fn decode_page(bytes: &Bytes) -> Result<RemnantPage, ErrorBody> {
    let (damaged, rest) = postcard::take_from_bytes::<Vec<Damaged>>(bytes).map_err(invalid)?;
    let (mut rest, mut page) = (bytes.slice_ref(rest), RemnantPage::default());
    for (first, end, epoch, kind) in damaged {
        let offsets = OffsetRange::new(Offset(first), Offset(end));
        page.damaged.push(DamagedBatches { offsets, epoch: Epoch(epoch), kind });
    }
    while !rest.is_empty() {
        page.batches.push(Batch::decode(&mut rest).map_err(invalid)?);
    }
    Ok(page)
}

pub(super) fn invalid(why: impl std::fmt::Display) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::CopyUnusable, format!("a broker sent an invalid log: {why}"))
}
