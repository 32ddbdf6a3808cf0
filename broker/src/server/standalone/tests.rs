//! Tests of the standalone store on a simulated disk.

use std::io::IoSlice;
use std::sync::Arc;

use bellwether_coordinator::coordinator::{Path, Version};
use bellwether_coordinator::embedded::{Documents, Edits};
use bellwether_journal::disk::Disk as _;
use bellwether_journal::disk::crash::{CrashDisk, CrashMode};

use super::StandaloneError;
use super::file::{self, BODY_AT, HEADER_BYTES};
use super::store::{HEADROOM_BYTES_MIN, NAMES, Store, load};

const FIXTURE: &[u8] = include_bytes!("../../../fixtures/standalone-tree-format-1");

/// Enough writes of `LARGE` for two compactions.
const WRITES: i32 = 12;
const LARGE: usize = HEADROOM_BYTES_MIN as usize / 4;

/// The tree after write `number`.
fn tree(number: i32, bytes: usize) -> Documents {
    let document = (Version(number), vec![number as u8; bytes].into());
    Documents::from_iter((number > 0).then(|| (Path(format!("/{number}")), document)))
}

/// Write `number` creates one document and deletes the previous one.
fn edits(number: i32, bytes: usize) -> Edits {
    let created = tree(number, bytes).into_iter().map(|(path, state)| (path, Some(state)));
    created.chain([(Path(format!("/{}", number - 1)), None)]).collect()
}

fn open(disk: &CrashDisk, is_new: bool) -> Result<Store, StandaloneError> {
    Ok(Store::open(Arc::new(disk.clone()), load(disk, is_new)?)?)
}

/// The number of acknowledged writes before the first error, if the store was created.
fn write_all(disk: &CrashDisk) -> Option<i32> {
    let mut store = open(disk, true).ok()?;
    Some((1..=WRITES).take_while(|it| store.save(edits(*it, LARGE)).is_ok()).last().unwrap_or(0))
}

fn two_writes() -> (CrashDisk, Store) {
    let disk = CrashDisk::default();
    let mut store = open(&disk, true).unwrap();
    (1..=2).for_each(|number| store.save(edits(number, 3)).unwrap());
    (disk, store)
}

#[track_caller]
fn assert_holds(disk: &CrashDisk, acknowledged: Option<i32>) {
    let found = load(disk, acknowledged.is_none()).unwrap().documents;
    let number = acknowledged.unwrap_or(0);
    assert!([tree(number, LARGE), tree(number + 1, LARGE)].contains(&found), "write {number}");
}

#[test]
fn power_loss_in_any_call_and_again_in_recovery_keeps_acknowledged_writes() {
    let whole = CrashDisk::default();
    assert_eq!(write_all(&whole), Some(WRITES));
    for call in 1..=whole.calls() {
        let disk = CrashDisk::crashing_in_call(call);
        let acknowledged = write_all(&disk);
        for mode in [CrashMode::Sectors, CrashMode::Pages, CrashMode::Torn] {
            for seed in 0..16 {
                let image = disk.image_after(mode, seed);
                assert_holds(&image, acknowledged);
                let is_damaged = load(&image, acknowledged.is_none()).unwrap().is_damaged;
                assert!(!is_damaged || mode == CrashMode::Torn, "a false alarm in call {call}");
                image.crash_after_calls(1 + (call + seed) % 14);
                assert!(open(&image, acknowledged.is_none()).is_err());
                assert_holds(&image.image_after(mode, seed), acknowledged);
            }
        }
    }
}

#[test]
fn write_whose_sync_fails_is_not_acknowledged() {
    for others in 0..30 {
        let disk = CrashDisk::default();
        disk.fail_sync_after(others);
        let acknowledged = write_all(&disk);
        assert!(acknowledged < Some(WRITES));
        assert_holds(&disk.image(0), acknowledged);
    }
}

#[test]
fn any_flipped_bit_is_repaired_in_one_file_and_refused_in_both() {
    let (intact, _store) = two_writes();
    let end = FIXTURE.len() as u64;
    let last = file::encode(edits(2, 3).iter().map(|(path, it)| (path, it.as_ref()))).len() as u64;
    for bit in (0..HEADER_BYTES as u64 * 8).chain(BODY_AT * 8..end * 8) {
        let both = intact.restarted();
        for name in NAMES {
            let disk = intact.restarted();
            disk.flip_bit(name, bit);
            let loaded = load(&disk, false).unwrap();
            assert_eq!(loaded.documents, tree(2, 3));
            // Damage to the last write looks like a power failure during it.
            assert_eq!(loaded.is_damaged, bit / 8 < end - last, "bit {bit}");
            assert!(!open(&disk, false).unwrap().scrub().unwrap());
            both.flip_bit(name, bit);
        }
        let before = both.checksum();
        assert!(matches!(open(&both, false), Err(StandaloneError::Corrupt(_))), "bit {bit}");
        assert_eq!(both.checksum(), before);
    }
}

#[test]
fn scrub_repairs_files_that_a_start_would_refuse() {
    let faults: [fn(&CrashDisk, &str); 4] = [
        |disk, name| disk.flip_bit(name, BODY_AT * 8),
        |disk, name| disk.make_unreadable(name, BODY_AT),
        |disk, name| disk.open(name).unwrap().truncate(BODY_AT).unwrap(),
        |disk, name| disk.remove(name).unwrap(),
    ];
    for fault in faults {
        let (disk, mut store) = two_writes();
        fault(&disk, NAMES[0]);
        assert!(load(&disk, false).unwrap().is_damaged);
        fault(&disk, NAMES[1]);
        assert!(matches!(load(&disk, false), Err(StandaloneError::Corrupt(_))));
        assert!(store.scrub().unwrap());
        assert!(!store.scrub().unwrap());
        assert_eq!(load(&disk.image(0), false).unwrap().documents, tree(2, 3));
    }
}

#[test]
fn full_disk_refuses_only_a_tree_that_outgrows_the_files() {
    let (disk, _) = two_writes();
    disk.set_capacity(Some(disk.used()));
    let mut store = open(&disk, false).unwrap();
    (3..=WRITES).for_each(|number| store.save(edits(number, LARGE)).unwrap());
    assert!(store.save(edits(WRITES + 1, LARGE * 5)).is_err());
    open(&disk, false).unwrap();
    assert_eq!(load(&disk, false).unwrap().documents, tree(WRITES, LARGE));
}

#[test]
fn format_1_opens_and_a_newer_format_is_refused() {
    assert!(two_writes().0.content(NAMES[0]).starts_with(FIXTURE));
    let disk = CrashDisk::default();
    let put = |name, bytes: &[u8]| disk.create(name)?.write_at(&[IoSlice::new(bytes)], 0);
    put(NAMES[0], FIXTURE).unwrap();
    assert_eq!(load(&disk, false).unwrap().documents, tree(2, 3));
    let fields = [&[2], &FIXTURE[1..HEADER_BYTES - 4]].concat();
    let checksum = crc32c::crc32c(&fields).to_be_bytes();
    put(NAMES[1], &[&fields[..], &checksum, &FIXTURE[HEADER_BYTES..]].concat()).unwrap();
    assert!(matches!(load(&disk, false), Err(StandaloneError::Newer(_))));
}
