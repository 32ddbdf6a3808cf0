//! Injects silent disk corruption. `stopped.rs` corrupts any part of a stopped broker's data
//! directory. For a running broker, this file corrupts a synced batch, and `anywhere.rs` any synced
//! byte. `files.rs` loses synced data without leaving a bad checksum.

mod anywhere;
pub mod files;
mod segment;
mod stopped;

use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

pub use anywhere::{Among, turn_among};
use segment::{NONCE_AT, array, kind};
pub use stopped::{Hit, Part, turn};

/// A flipped bit in a running broker's segment.
#[derive(Debug)]
pub struct FlippedBit {
    path: PathBuf,
    nonce: [u8; 16],
    at: usize,
    byte: u8,
}

impl FlippedBit {
    /// Flips a bit of byte `at` in the segment from which `bytes` were read. Returns `None` if the
    /// segment has since been freed.
    fn turn(path: PathBuf, bytes: &[u8], at: usize, draw: u64) -> Result<Option<FlippedBit>> {
        let byte = bytes[at] ^ (1 << (draw % 8));
        match std::fs::OpenOptions::new().write(true).open(&path) {
            Ok(file) => file.write_all_at(&[byte], at as u64)?,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        let mut nonce = array(bytes, NONCE_AT);
        if let Some(in_nonce) = at.checked_sub(NONCE_AT).and_then(|at| nonce.get_mut(at)) {
            *in_nonce = byte;
        }
        Ok(Some(FlippedBit { path, nonce, at, byte }))
    }

    /// Whether the flipped bit is still on disk. Nothing reads it once its segment is freed or
    /// reused.
    pub fn lies_there(&self) -> bool {
        let Ok(file) = std::fs::File::open(&self.path) else { return false };
        let (mut nonce, mut byte) = ([0; 16], [0]);
        file.read_exact_at(&mut nonce, NONCE_AT as u64).is_ok()
            && file.read_exact_at(&mut byte, self.at as u64).is_ok()
            && nonce == self.nonce
            && byte == [self.byte]
    }
}

impl std::fmt::Display for FlippedBit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        write!(f, "{name} at {}", self.at)
    }
}

/// Flips a bit of a synced batch in any segment, most of which only the scrub reads. The broker may
/// be running. Returns `None` if there is no such batch.
///
/// `draw` selects the bit. Half of the draws prefer a batch that compaction has copied, because
/// most other batches are settled and freed before anything reads them.
pub fn flip_any_bit(data: &Path, draw: u64) -> Result<Option<FlippedBit>> {
    let mut segments = Vec::new();
    for (number, path) in segment::all(data)? {
        // The broker may free a segment at any time.
        let Ok(bytes) = std::fs::read(&path) else { continue };
        let groups = segment::synced(&bytes);
        let [batches, copies] =
            [kind::BATCH, kind::COPY].map(|kind| segment::payloads(&groups, kind));
        segments.push((number, path, bytes, batches, copies));
    }
    let wants_copies =
        draw & (1 << 48) != 0 && segments.iter().any(|(.., copies)| !copies.is_empty());
    let mut segments: Vec<_> = segments
        .into_iter()
        .map(|(number, path, bytes, batches, copies)| {
            (number, path, bytes, if wants_copies { copies } else { batches })
        })
        .filter(|(.., batches)| !batches.is_empty())
        .collect();
    segments.sort_unstable_by_key(|(number, ..)| *number);
    if segments.is_empty() {
        return Ok(None);
    }
    let (_, path, bytes, batches) = segments.swap_remove(draw as usize % segments.len());
    let batch = batches[(draw >> 8) as usize % batches.len()].clone();
    let at = batch.start + (draw >> 24) as usize % batch.len();
    FlippedBit::turn(path, &bytes, at, draw)
}

/// The number of corruption reports in a broker's log. Torn writes are logged with other words.
pub fn reports(log: &str) -> usize {
    log.matches("is damaged").count()
}

/// Fails unless the log has more than `before` corruption reports.
pub fn ensure_reported(log: &str, before: usize) -> Result<()> {
    ensure!(reports(log) > before, "the broker logged no corruption");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bit_is_on_disk_until_its_segment_is_reused() {
        let dir = tempfile::tempdir().unwrap();
        for number in [1, 2] {
            let segment = segment::made::segment(number, &["first", "second", "not yet"]);
            std::fs::write(dir.path().join(format!("segment-{number}")), &segment).unwrap();
        }
        let mut hit = Vec::new();
        for draw in [0, 1, 1 << 8, ((1 << 8) + 1) | (1 << 48)] {
            let turned = flip_any_bit(dir.path(), draw).unwrap().unwrap();
            assert!(turned.lies_there());
            hit.push((turned.path.clone(), turned.at / segment::BLOCK));
        }
        hit.sort_unstable();
        hit.dedup();
        assert_eq!(hit.len(), 4, "both synced batches of both segments: {hit:?}");
        let turned = flip_any_bit(dir.path(), 0).unwrap().unwrap();
        let file = std::fs::OpenOptions::new().write(true).open(&turned.path).unwrap();
        file.write_all_at(&[9; 16], NONCE_AT as u64).unwrap();
        assert!(!turned.lies_there());
        std::fs::remove_file(&turned.path).unwrap();
        assert!(!turned.lies_there());
    }

    #[test]
    fn nothing_is_flipped_without_synced_data() {
        let dir = tempfile::tempdir().unwrap();
        assert!(flip_any_bit(dir.path(), 5).unwrap().is_none());
    }
}
