//! Writes a lost identity file again, from what the broker's metadata says about the directory.

use std::io;
use std::path::Path;

use bellwether_protocol::ids::{ClusterId, Member, StoreId};

use super::{Identity, NAME, OpenError, parse, read_all, recover_from_bit_flip, write};
use crate::disk::{Disk, LockError, is_media_error};
use crate::format::{BLOCK, SegmentHeader};
use crate::segment::number_in;

/// The identity with which a data directory last registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredIdentity {
    pub cluster: ClusterId,
    pub member: Member,
    /// The directory's earlier store ids.
    pub former: Vec<StoreId>,
}

/// Replaces a missing or corrupt identity file with the result of `registered`, if there is one.
/// Returns what was wrong with a file that it replaced. Recovery still refuses the segments of any
/// other store. Blocks.
///
/// # Errors
/// The directory is in use, or cannot be read or written.
pub fn restore_identity(
    disk: &dyn Disk,
    dir: &Path,
    registered: impl FnOnce() -> Option<RegisteredIdentity>,
) -> Result<Option<String>, OpenError> {
    let _lock = disk.lock().map_err(|error| match error {
        LockError::Held { by } => OpenError::InUse { dir: dir.to_owned(), by },
        LockError::Io(error) => OpenError::io(dir, "locking it", error),
    })?;
    let Some(what) = loss(disk, dir) else { return Ok(None) };
    let Some(RegisteredIdentity { cluster, member, former }) = registered() else {
        return Ok(None);
    };
    let failed = |error| OpenError::io(dir, &format!("restoring {NAME}"), error);
    let begun =
        if former.is_empty() { 0 } else { first_segment_of(disk, member.store).map_err(failed)? };
    let former = former.into_iter().map(|store| store.0).collect();
    let new = Identity::new(member.broker, member.store.0);
    write(disk, &Identity { cluster: Some(cluster.0), former, begun, ..new }).map_err(failed)?;
    Ok(Some(what))
}

/// How the identity file was lost. Opening the directory reports every other error.
fn loss(disk: &dyn Disk, dir: &Path) -> Option<String> {
    match read_all(disk, NAME) {
        Ok(bytes) if recover_from_bit_flip(dir, &bytes).is_some() => None,
        Ok(bytes) => match parse(dir, &bytes) {
            Err(OpenError::Damaged { what, .. }) => Some(what),
            Ok(_) | Err(_) => None,
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Some(format!("{NAME} is missing")),
        Err(error) => is_media_error(&error).then(|| format!("{NAME} cannot be read: {error}")),
    }
}

/// The number after the last segment that carries a store id other than `store`. A later segment
/// whose header is unreadable counts as one of `store`, so recovery does not overlook its loss.
fn first_segment_of(disk: &dyn Disk, store: StoreId) -> io::Result<u32> {
    let mut first = 0;
    for name in disk.list_files()? {
        let Some(number) = number_in(&name, "segment") else { continue };
        let mut block = [0; BLOCK as usize];
        let is_read = disk.open(&name)?.read_at(&mut block, 0).is_ok();
        if is_read && SegmentHeader::decode(&block).is_some_and(|header| header.store != store) {
            first = first.max(number + 1);
        }
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::sync::Arc;

    use bellwether_protocol::ids::BrokerId;
    use uuid::Uuid;

    use super::*;
    use crate::DataDir;
    use crate::disk::crash::CrashDisk;
    use crate::format::{FORMAT, SegmentSeq};
    use crate::segment::segment_name;

    #[test]
    fn restored_identity_keeps_the_former_store_ids_and_an_intact_one_is_left_alone() {
        let (disk, dir) = (CrashDisk::default(), Path::new("data"));
        let [old, store] = [1, 2].map(|id| StoreId(Uuid::from_u128(id)));
        for (seq, store) in [(SegmentSeq(4), old), (SegmentSeq(5), store)] {
            let header = SegmentHeader { format: FORMAT, store, seq, nonce: [0; 16] }.encode();
            disk.create(&segment_name(seq)).unwrap().write_at(&[IoSlice::new(&header)], 0).unwrap();
        }
        let (cluster, member) = (ClusterId(Uuid::nil()), Member { broker: BrokerId(7), store });
        let registered = || Some(RegisteredIdentity { cluster, member, former: vec![old] });
        assert_eq!(restore_identity(&disk, dir, || None).unwrap(), None);
        assert!(restore_identity(&disk, dir, registered).unwrap().is_some());
        assert_eq!(restore_identity(&disk, dir, registered).unwrap(), None);

        let opened = DataDir::open(Arc::new(disk), dir.to_owned(), member.broker).unwrap();
        assert_eq!((opened.cluster(), opened.stores()), (Some(cluster), vec![store, old]));
        assert_eq!(opened.first_segment(), SegmentSeq(5));
    }
}
