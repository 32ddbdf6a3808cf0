//! Backups of one virtual host's MQTT sessions and retained messages. The snapshot comes from the
//! broker, and has a version of its own.
//!
//! ```text
//! | "BWSESSN": 7 | format: 1 | snapshot length: 8 | CRC-32C of the snapshot: 4 | snapshot |
//! ```

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bellwether_client::admin::ManageError;
use bellwether_client::{Client, ErrorCode};
use bellwether_management::operations::text::grouped;
use bytes::{Buf as _, Bytes};
use tempfile::NamedTempFile;

use super::data::{already_exists, sync_parent_dir};
use crate::Failure;

const MAGIC: &[u8; 7] = b"BWSESSN";
const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 20;

/// Saves the client's virtual host. Returns the length of its snapshot.
pub async fn save(client: &Client, path: &Path) -> Result<u64, Failure> {
    let (part, length) = download(client, path).await.map_err(|error| error.failure(path))?;
    persist(part, path)?;
    Ok(length)
}

/// Reports the result of an import.
pub fn added_line(added: u64) -> String {
    format!("MQTT sessions and retained messages added: {}", grouped(added))
}

/// Saves the client's virtual host, unless it has no topic log. Returns whether it has written the
/// file, or `None` if the log has stopped or no leader answers.
pub(crate) async fn save_if_readable(
    client: &Client,
    path: &Path,
) -> Result<Option<bool>, Failure> {
    match download(client, path).await {
        Ok((_, 0)) => Ok(Some(false)),
        Ok((part, _)) => persist(part, path).map(|()| Some(true)),
        Err(DownloadError::Broker(
            ManageError::Refused { code: ErrorCode::QueueStopped, .. }
            | ManageError::Unavailable { .. }
            | ManageError::Unknown { .. },
        )) => Ok(None),
        Err(error) => Err(error.failure(path)),
    }
}

/// A file that is valid to its last byte.
pub struct Saved {
    file: File,
    length: u64,
}

impl Saved {
    pub fn open(path: &Path) -> Result<Saved, Failure> {
        let opened = File::open(path).and_then(Saved::of);
        opened.map_err(|error| Failure::Usage(format!("{}: {error}", path.display())))
    }

    /// Returns the number of sessions and retained messages that were added.
    pub async fn import(&self, client: &Client) -> Result<u64, Failure> {
        let read = |range: Range<u64>| {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            match self.file.read_exact_at(&mut bytes, HEADER_BYTES as u64 + range.start) {
                Ok(()) => Ok(Bytes::from(bytes)),
                Err(error) => Err(Failure::NotDone(format!("cannot read the backup: {error}"))),
            }
        };
        client.import_sessions_with(self.length, read).await
    }

    /// A pipe can be read only once, so it is copied to a temporary file.
    fn of(file: File) -> io::Result<Saved> {
        if file.metadata()?.is_file() {
            return Ok(Saved { length: verify(&file, io::sink())?, file });
        }
        let copy = tempfile::tempfile()?;
        Ok(Saved { length: verify(file, &copy)?, file: copy })
    }
}

enum DownloadError {
    Broker(ManageError),
    File(io::Error),
}

impl From<ManageError> for DownloadError {
    fn from(error: ManageError) -> DownloadError {
        DownloadError::Broker(error)
    }
}

impl DownloadError {
    fn failure(self, path: &Path) -> Failure {
        match self {
            DownloadError::Broker(error) => Failure::not_done(error),
            DownloadError::File(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                already_exists(path)
            }
            DownloadError::File(error) => Failure::NotDone(format!("{}: {error}", path.display())),
        }
    }
}

/// Writes a temporary file of mode 0600 beside `path`. Also returns the snapshot's length.
async fn download(client: &Client, path: &Path) -> Result<(NamedTempFile, u64), DownloadError> {
    let part = NamedTempFile::new_in(path.parent().unwrap_or(path)).map_err(DownloadError::File)?;
    let file = part.as_file();
    let mut checksum = 0;
    let write = |offset: u64, bytes: &[u8]| {
        checksum = crc32c::crc32c_append(if offset == 0 { 0 } else { checksum }, bytes);
        file.write_all_at(bytes, HEADER_BYTES as u64 + offset).map_err(DownloadError::File)
    };
    let length = client.export_sessions_with(write).await?;
    file.set_len(HEADER_BYTES as u64 + length).map_err(DownloadError::File)?;
    file.write_all_at(&header(length, checksum), 0).map_err(DownloadError::File)?;
    Ok((part, length))
}

/// Gives a complete file its name.
fn persist(part: NamedTempFile, path: &Path) -> Result<(), Failure> {
    let failure = |error| DownloadError::File(error).failure(path);
    part.as_file().sync_all().map_err(failure)?;
    part.persist_noclobber(path).map_err(|refused| failure(refused.error))?;
    sync_parent_dir(path)
}

fn header(length: u64, checksum: u32) -> Vec<u8> {
    [&MAGIC[..], &[FORMAT], &length.to_be_bytes(), &checksum.to_be_bytes()].concat()
}

/// Returns the snapshot's length. `copy` gets what was read.
fn verify(mut file: impl Read, mut copy: impl io::Write) -> io::Result<u64> {
    let invalid = |why: &str| Err(io::Error::other(why));
    let mut found = Vec::new();
    file.by_ref().take(HEADER_BYTES as u64).read_to_end(&mut found)?;
    let Some(mut fields) = found.strip_prefix(MAGIC).filter(|_| found.len() == HEADER_BYTES) else {
        return invalid("it was not written by `backup --sessions`");
    };
    if fields.get_u8() > FORMAT {
        return invalid("its format is too new: restore it with a newer version of Bellwether");
    }
    copy.write_all(&found)?;
    let mut snapshot = crc32c::Crc32cReader::new(file.take(fields.get_u64().saturating_add(1)));
    let length = io::copy(&mut snapshot, &mut copy)?;
    if header(length, snapshot.crc32c()) != found {
        return invalid("it is truncated or corrupt; use another backup");
    }
    Ok(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_truncated_extended_or_changed_file_is_refused() {
        let decode = |bytes: &[u8]| verify(bytes, io::sink());
        let file = [header(5, crc32c::crc32c(b"state")), b"state".to_vec()].concat();
        assert_eq!(decode(&file[..]).unwrap(), 5);
        assert!(decode(&[&file[..], b"x"].concat()[..]).is_err());
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(decode(&changed[..]).is_err() && decode(&file[..at]).is_err(), "byte {at}");
        }
    }
}
