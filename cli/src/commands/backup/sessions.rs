//! Backups of one virtual host's MQTT sessions and retained messages. The snapshot comes from the
//! broker, and has a version of its own.
//!
//! ```text
//! | "BWSESSN": 7 | format: 1 | snapshot length: 8 | CRC-32C of the snapshot: 4 | snapshot |
//! ```

use std::io::{Read, Write as _};
use std::path::Path;

use bellwether_client::{Client, ErrorCode, ManageError};
use bellwether_management::operations::text::size;
use bytes::{Buf as _, Bytes};
use serde_json::json;

use super::data::{already_exists, sync_parent_dir};
use super::{BackupArgs, RestoreArgs};
use crate::commands::table::{grouped, print_json, print_line};
use crate::outcome::Failure;

const MAGIC: &[u8; 7] = b"BWSESSN";
const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 20;

/// Runs `backup --sessions`.
pub async fn backup(args: &BackupArgs) -> Result<(), Failure> {
    let client = args.client.client().await?;
    let snapshot = client.export_sessions().await.map_err(Failure::not_done)?;
    write(&args.file, &snapshot)?;
    if args.client.json {
        return print_json(&json!({ "file": args.file, "bytes": snapshot.len() }));
    }
    let bytes = size(snapshot.len() as u64);
    let file = args.file.display();
    print_line(&format!("Wrote {bytes} of MQTT sessions and retained messages to {file}."))
}

/// Runs `restore --sessions`.
pub async fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let snapshot = read(&args.file)?;
    let added = match args.dry_run {
        true => None,
        false => Some(args.client.client().await?.import_sessions(&snapshot).await?),
    };
    match added {
        _ if args.client.json => print_json(&json!({ "dry_run": args.dry_run, "added": added })),
        Some(added) => print_line(&added_line(added)),
        None => print_line(&format!("{} is intact", args.file.display())),
    }
}

/// Reports the result of an import.
pub fn added_line(added: u64) -> String {
    format!("MQTT sessions and retained messages added: {}", grouped(added))
}

/// The snapshot of the client's virtual host, or `None` if its topic log has stopped.
pub async fn export_unless_stopped(client: &Client) -> Result<Option<Bytes>, Failure> {
    match client.export_sessions().await {
        Err(ManageError::Refused { code: ErrorCode::QueueStopped, .. }) => Ok(None),
        exported => exported.map(Some).map_err(Failure::not_done),
    }
}

/// Writes a new file of mode 0600, which gets its name only once it is complete.
pub fn write(path: &Path, snapshot: &[u8]) -> Result<(), Failure> {
    let write = || -> std::io::Result<()> {
        let mut part = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        part.write_all(&header(snapshot))?;
        part.write_all(snapshot)?;
        part.as_file().sync_all()?;
        part.persist_noclobber(path)?;
        Ok(())
    };
    write().map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => already_exists(path),
        _ => Failure::NotDone(format!("{}: {error}", path.display())),
    })?;
    sync_parent_dir(path)
}

/// The snapshot in a file that is valid to its last byte.
pub fn read(path: &Path) -> Result<Bytes, Failure> {
    let decoded = std::fs::File::open(path).and_then(decode);
    decoded.map_err(|error| Failure::Usage(format!("{}: {error}", path.display())))
}

fn header(snapshot: &[u8]) -> Vec<u8> {
    let length = snapshot.len() as u64;
    let checksum = crc32c::crc32c(snapshot);
    [&MAGIC[..], &[FORMAT], &length.to_be_bytes(), &checksum.to_be_bytes()].concat()
}

fn decode(mut file: impl Read) -> std::io::Result<Bytes> {
    let invalid = |why: &str| Err(std::io::Error::other(why));
    let mut found = Vec::new();
    let mut snapshot = Vec::new();
    file.by_ref().take(HEADER_BYTES as u64).read_to_end(&mut found)?;
    let Some(mut fields) = found.strip_prefix(MAGIC).filter(|_| found.len() == HEADER_BYTES) else {
        return invalid("it was not written by `backup --sessions`");
    };
    if fields.get_u8() > FORMAT {
        return invalid("its format is too new: restore it with a newer version of Bellwether");
    }
    file.take(fields.get_u64().saturating_add(1)).read_to_end(&mut snapshot)?;
    if header(&snapshot) != found {
        return invalid("it is truncated or corrupt; use another backup");
    }
    Ok(snapshot.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_truncated_extended_or_changed_file_is_refused() {
        let file = [header(b"state"), b"state".to_vec()].concat();
        assert_eq!(decode(&file[..]).unwrap(), "state");
        assert!(decode(&[&file[..], b"x"].concat()[..]).is_err());
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(decode(&changed[..]).is_err() && decode(&file[..at]).is_err(), "byte {at}");
        }
    }
}
