//! The reading end of a salvage: answers `ReadRemnant` requests from this broker's journal.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bellwether_journal::Remnant;
use bellwether_journal::disk::Disk;
use bellwether_protocol::client::{RemnantChunk, RemnantPart, RemnantRequest};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_shard::publish::ShardPort;
use bellwether_shard::shard::salvage::{FORKED_LOG, SalvageStep};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use super::local::LocalReplica;
use super::wire::{self, Head};

/// The bytes of an answer in one response, which fits into any frame limit.
const CHUNK_BYTES: usize = 48 * 1024;

/// The scans that are open at once. Another one ends the one that was used least recently.
const SCANS_MAX: usize = 4;

/// How long an unused scan stays open, in case its broker died before it closed the scan.
const SCAN_IDLE_MAX: Duration = Duration::from_hours(1);

pub(super) struct Remnants {
    disk: Arc<dyn Disk>,
    shards: Arc<dyn ShardPort>,
    /// A scan is taken out while it is read.
    scans: Mutex<HashMap<u64, Scan>>,
}

struct Scan {
    remnant: Remnant,
    /// The answer that is being sent in chunks.
    answer: Bytes,
    used_at: Instant,
}

impl Remnants {
    pub fn new(disk: Arc<dyn Disk>, shards: Arc<dyn ShardPort>) -> Remnants {
        Remnants { disk, shards, scans: Mutex::default() }
    }

    pub async fn read(
        self: &Arc<Self>,
        request: RemnantRequest,
    ) -> Result<RemnantChunk, ErrorBody> {
        let known = self.scans().remove(&request.scan);
        let mut scan = match (request.part, known) {
            (RemnantPart::Close, _) => {
                return Ok(RemnantChunk { bytes: Bytes::new(), is_last: true });
            }
            (_, Some(scan)) if request.position > 0 => scan,
            (RemnantPart::Head, _) => self.begin(request).await?,
            (_, Some(scan)) => blocking(move || scan.answer(request)).await?,
            (_, None) => return Err(scan_ended()),
        };
        let first = scan.answer.len().min(request.position.try_into().unwrap_or(usize::MAX));
        let end = scan.answer.len().min(first + CHUNK_BYTES);
        let chunk = RemnantChunk {
            bytes: scan.answer.slice(first..end),
            is_last: end == scan.answer.len(),
        };
        scan.used_at = Instant::now();
        self.keep(request.scan, scan);
        Ok(chunk)
    }

    pub async fn bytes_to_keep(&self, id: u64) -> Result<u64, ErrorBody> {
        let scan = self.scans().remove(&id).ok_or_else(scan_ended)?;
        let (bytes, scan) = blocking(move || Ok((scan.remnant.bytes_to_keep()?, scan))).await?;
        self.keep(id, scan);
        Ok(bytes)
    }

    async fn begin(self: &Arc<Self>, request: RemnantRequest) -> Result<Scan, ErrorBody> {
        let local = LocalReplica::new(Arc::clone(&self.shards), request.queue);
        // The scan comes second, so that it finds everything that the replica reports.
        let status = local.ask(SalvageStep::Inspect).await?;
        if status.is_some_and(|status| status.is_forked) {
            // Its epochs would pass for the real ones with the same numbers (G2).
            let text = format!(
                "its log cannot be salvaged, because {FORKED_LOG}; start the queue's other \
                 replicas, and stop this broker if they need a salvage"
            );
            return Err(ErrorBody::not_done(ErrorCode::CopyUnusable, text));
        }
        let disk = Arc::clone(&self.disk);
        let remnant = blocking(move || Remnant::scan(disk, request.queue)).await?;
        let remnants = Arc::downgrade(self);
        tokio::spawn(async move {
            loop {
                sleep(SCAN_IDLE_MAX).await;
                let Some(remnants) = remnants.upgrade() else { return };
                let mut scans = remnants.scans();
                scans.retain(|_, scan| scan.used_at.elapsed() < SCAN_IDLE_MAX);
                if scans.is_empty() {
                    return;
                }
            }
        });
        let answer = Head::of(status, &remnant).encode().into();
        Ok(Scan { remnant, answer, used_at: Instant::now() })
    }

    fn keep(&self, id: u64, scan: Scan) {
        let mut scans = self.scans();
        let oldest = scans.iter().min_by_key(|(_, scan)| scan.used_at).map(|(id, _)| *id);
        if let Some(oldest) = oldest.filter(|_| scans.len() >= SCANS_MAX) {
            scans.remove(&oldest);
        }
        scans.insert(id, scan);
    }

    fn scans(&self) -> MutexGuard<'_, HashMap<u64, Scan>> {
        self.scans.lock()
    }
}

impl Scan {
    fn answer(mut self, request: RemnantRequest) -> io::Result<Scan> {
        self.answer = match request.part {
            RemnantPart::Checkpoint => {
                self.remnant.checkpoint().map_or(Bytes::new(), |kept| kept.state.clone())
            }
            RemnantPart::Batches => wire::encode_page(&self.remnant.read(request.from)?).into(),
            RemnantPart::KeepFiles => wire::encode(&self.remnant.keep_damaged_files()?).into(),
            RemnantPart::Head | RemnantPart::Close => self.answer,
        };
        Ok(self)
    }
}

fn scan_ended() -> ErrorBody {
    let text = "the broker has restarted or serves too many salvages; try again";
    ErrorBody::not_done(ErrorCode::Changed, text)
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ErrorBody> {
    let done = tokio::task::spawn_blocking(work).await.map_err(io::Error::other);
    done.and_then(|result| result).map_err(|error| {
        ErrorBody::not_done(ErrorCode::CopyUnusable, format!("its data directory failed: {error}"))
    })
}
