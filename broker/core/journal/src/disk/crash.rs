//! An in-memory disk with fault injection, for crash tests. After a simulated power loss, any
//! subset of the unsynced writes may survive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;

use super::{Disk, DiskFile, Lock, LockError};

/// The disk's unit of writing, in bytes.
const SECTOR: usize = 512;

/// The kernel's unit of caching and writeback, in bytes.
const PAGE: usize = 4096;

/// How a crash treats unsynced writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// Any subset of each write's sectors survives, each one intact.
    Sectors,
    /// Like `Sectors`, but some surviving sectors are only partly written.
    Torn,
    /// Each page independently keeps its state after any one of the writes, so later writes may
    /// survive while earlier ones are lost.
    Pages,
}

/// A small random number generator (splitmix64), so that a seed determines the whole run.
#[derive(Clone, Debug)]
pub struct SplitMix64(pub u64);

impl SplitMix64 {
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound.max(1)
    }

    pub fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }
}

/// The simulated disk. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct CrashDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    files: Vec<FileState>,
    names: BTreeMap<String, usize>,
    synced_names: BTreeMap<String, usize>,
    name_changes: Vec<NameChange>,
    syncs: u64,
    /// The number of the sync at which power is lost.
    crash_at: Option<u64>,
    /// Count of the calls that modify or sync the disk.
    calls: u64,
    /// The number of the call during which power is lost.
    crash_at_call: Option<u64>,
    crashed: bool,
    /// The number of the one sync that fails.
    fail_at: Option<u64>,
    /// That sync drops the file's unsynced writes, but leaves them in the page cache.
    drops_pages: bool,
    /// Limit on the total size of all files. `None`: unlimited.
    capacity: Option<u64>,
    read_only: bool,
    /// Every open fails with `EMFILE`.
    no_descriptors: bool,
    /// Count of nonces issued. A crash image continues from this count.
    nonces: u64,
    /// Every open file holds a clone.
    handles: Arc<()>,
}

#[derive(Debug, Default, Clone)]
struct FileState {
    now: Vec<u8>,
    synced: Vec<u8>,
    changes: Vec<Change>,
    /// Numbers of the pages that can no longer be read.
    unreadable_pages: BTreeSet<usize>,
    /// `now` holds writes that a failed sync has dropped.
    has_stale_cache: bool,
}

#[derive(Debug, Clone)]
enum Change {
    Bytes { at: usize, bytes: Vec<u8> },
    Length(usize),
}

#[derive(Debug, Clone)]
enum NameChange {
    Linked(String, usize),
    Unlinked(String),
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        match self {
            NameChange::Linked(name, file) => names.insert(name.clone(), *file),
            NameChange::Unlinked(name) => names.remove(name),
        };
    }
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Change::Bytes { at, bytes } => {
                if content.len() < at + bytes.len() {
                    content.resize(at + bytes.len(), 0);
                }
                content[*at..at + bytes.len()].copy_from_slice(bytes);
            }
            Change::Length(length) => content.resize(*length, 0),
        }
    }

    /// Applies the part of an unsynced change that survives a crash. Each sector survives with
    /// `chance` percent, and a surviving sector is only partly written with `torn` percent.
    fn apply_torn(&self, content: &mut Vec<u8>, rng: &mut SplitMix64, chance: u64, torn: u64) {
        match self {
            Change::Length(_) => {
                if rng.percent(chance) {
                    self.apply(content);
                }
            }
            Change::Bytes { at, bytes } => {
                let mut from = 0;
                while from < bytes.len() {
                    let end = ((at + from) / SECTOR + 1) * SECTOR - at;
                    let end = end.min(bytes.len());
                    if rng.percent(chance) {
                        let kept = match torn > 0 && rng.percent(torn) {
                            true => from + rng.below((end - from) as u64) as usize,
                            false => end,
                        };
                        let sector = bytes[from..kept].to_vec();
                        Change::Bytes { at: at + from, bytes: sector }.apply(content);
                    }
                    from = end;
                }
            }
        }
    }
}

/// Percentage of surviving sectors that are only partly written.
const TORN_PERCENT: u64 = 30;

impl FileState {
    fn check_readable(&self, from: usize, length: usize) -> io::Result<()> {
        let pages = from / PAGE..(from + length).div_ceil(PAGE);
        match self.unreadable_pages.range(pages).next() {
            Some(_) => Err(Errno::IO.into()),
            None => Ok(()),
        }
    }

    /// Overwriting an unreadable page in full makes it readable again. A partial write fails,
    /// because the kernel must first read the rest of the page.
    fn check_changeable(&mut self, change: &Change) -> io::Result<()> {
        match change {
            Change::Bytes { at, bytes } => {
                let end = at + bytes.len();
                self.unreadable_pages.retain(|page| page * PAGE < *at || end < (page + 1) * PAGE);
                self.check_readable(*at, bytes.len())
            }
            Change::Length(length) => {
                self.unreadable_pages.retain(|page| page * PAGE < *length);
                self.check_readable(*length, 0)
            }
        }
    }

    fn after_losing_sectors(&self, rng: &mut SplitMix64, chance: u64, torn: u64) -> Vec<u8> {
        let mut content = self.synced.clone();
        for change in &self.changes {
            change.apply_torn(&mut content, rng, chance, torn);
        }
        content
    }

    fn after_losing_pages(&self, rng: &mut SplitMix64) -> Vec<u8> {
        let mut versions = vec![self.synced.clone()];
        for change in &self.changes {
            let mut next = versions[versions.len() - 1].clone();
            change.apply(&mut next);
            versions.push(next);
        }
        let any = |rng: &mut SplitMix64| &versions[rng.below(versions.len() as u64) as usize];
        // The file's length is persisted independently of its content.
        let mut content = vec![0; any(rng).len()];
        for (page, into) in content.chunks_mut(PAGE).enumerate() {
            let from = any(rng).get(page * PAGE..).unwrap_or_default();
            let count = from.len().min(into.len());
            into[..count].copy_from_slice(&from[..count]);
        }
        content
    }
}

impl CrashDisk {
    /// A disk that loses power at sync number `sync`, counting from 1.
    pub fn crashing_at(sync: u64) -> CrashDisk {
        let disk = CrashDisk::default();
        disk.locked().crash_at = Some(sync);
        disk
    }

    /// A disk that loses power during modifying or syncing call number `call`, counting from 1.
    pub fn crashing_in_call(call: u64) -> CrashDisk {
        let disk = CrashDisk::default();
        disk.locked().crash_at_call = Some(call);
        disk
    }

    /// The number of modifying or syncing calls so far.
    pub fn calls(&self) -> u64 {
        self.locked().calls
    }

    /// Schedules a power loss at the `syncs`-th sync from now.
    pub fn crash_after(&self, syncs: u64) {
        let mut state = self.locked();
        state.crash_at = Some(state.syncs + syncs);
    }

    /// Schedules a power loss during the `calls`-th modifying or syncing call from now.
    pub fn crash_after_calls(&self, calls: u64) {
        let mut state = self.locked();
        state.crash_at_call = Some(state.calls + calls);
    }

    /// Makes the next sync fail.
    pub fn fail_next_sync(&self) {
        let mut state = self.locked();
        state.fail_at = Some(state.syncs + 1);
    }

    /// Makes the next sync fail as on Linux: reads still return the file's unsynced writes, but no
    /// later sync makes them durable.
    pub fn fail_next_sync_dropping_pages(&self) {
        self.fail_next_sync();
        self.locked().drops_pages = true;
    }

    /// Makes one sync fail, after `others` more have succeeded.
    pub fn fail_sync_after(&self, others: u64) {
        let mut state = self.locked();
        state.fail_at = Some(state.syncs + others + 1);
    }

    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.locked().capacity = bytes;
    }

    pub fn make_read_only(&self) {
        self.locked().read_only = true;
    }

    pub fn set_no_descriptors(&self, none: bool) {
        self.locked().no_descriptors = none;
    }

    pub fn open_files(&self) -> usize {
        Arc::strong_count(&self.locked().handles) - 1
    }

    pub fn syncs(&self) -> u64 {
        self.locked().syncs
    }

    /// Total size of all files in bytes.
    pub fn used(&self) -> u64 {
        let state = self.locked();
        state.names.values().map(|file| state.files[*file].now.len() as u64).sum()
    }

    /// The disk after a crash at this moment: all synced data, and a part of the rest chosen by
    /// `seed` (0: nothing, 1: everything).
    pub fn image(&self, seed: u64) -> CrashDisk {
        self.image_after(CrashMode::Sectors, seed)
    }

    /// Like `image`, with the given crash mode.
    pub fn image_after(&self, loss: CrashMode, seed: u64) -> CrashDisk {
        let state = self.locked();
        let mut rng = SplitMix64(seed);
        let chance = match seed {
            0 => 0,
            1 => 100,
            _ => 10 + rng.below(81),
        };
        let mut names = state.synced_names.clone();
        let changes = state.name_changes.len() as u64;
        let kept = if seed == 1 { changes } else { rng.below(changes + 1) };
        let kept = if seed == 0 { 0 } else { kept };
        for change in &state.name_changes[..kept as usize] {
            change.apply(&mut names);
        }
        // Unlinked files do not survive.
        let mut files: Vec<FileState> = Vec::new();
        let mut moved = BTreeMap::new();
        for number in names.values_mut() {
            *number = *moved.entry(*number).or_insert_with(|| {
                let file = &state.files[*number];
                let content = match (loss, seed) {
                    (CrashMode::Pages, 2..) => file.after_losing_pages(&mut rng),
                    (CrashMode::Torn, 2..) => {
                        file.after_losing_sectors(&mut rng, chance, TORN_PERCENT)
                    }
                    (CrashMode::Pages | CrashMode::Torn | CrashMode::Sectors, _) => {
                        file.after_losing_sectors(&mut rng, chance, 0)
                    }
                };
                let (now, synced, unreadable_pages) =
                    (content.clone(), content, file.unreadable_pages.clone());
                files.push(FileState { now, synced, unreadable_pages, ..Default::default() });
                files.len() - 1
            });
        }
        let (synced_names, nonces) = (names.clone(), state.nonces);
        let image = State { files, synced_names, names, nonces, ..State::default() };
        CrashDisk { state: Arc::new(Mutex::new(image)) }
    }

    /// The disk after a process restart without power loss: every write survives.
    pub fn restarted(&self) -> CrashDisk {
        self.image(1)
    }

    /// Flips one bit of a file.
    pub fn flip_bit(&self, name: &str, bit: u64) {
        let mut state = self.locked();
        let file = state.names[name];
        let FileState { now, synced, .. } = &mut state.files[file];
        let (at, bit) = ((bit / 8) as usize, 1 << (bit % 8));
        now[at] ^= bit;
        // A byte that was never synced exists only in memory.
        if let Some(byte) = synced.get_mut(at) {
            *byte ^= bit;
        }
    }

    /// Makes the page that holds byte `at` of a file unreadable.
    pub fn make_unreadable(&self, name: &str, at: u64) {
        let mut state = self.locked();
        let file = state.names[name];
        state.files[file].unreadable_pages.insert(at as usize / PAGE);
    }

    pub fn content(&self, name: &str) -> Vec<u8> {
        let state = self.locked();
        state.files[state.names[name]].now.clone()
    }

    /// A checksum of all file names and contents, synced or not.
    pub fn checksum(&self) -> u32 {
        let state = self.locked();
        state.names.iter().fold(0, |sum, (name, file)| {
            let FileState { now, synced, .. } = &state.files[*file];
            [name.as_bytes(), now.as_slice(), synced.as_slice()].iter().fold(sum, |sum, part| {
                let length = (part.len() as u64).to_be_bytes();
                crc32c::crc32c_append(crc32c::crc32c_append(sum, &length), part)
            })
        })
    }

    fn locked(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn check(&self) -> io::Result<()> {
        if self.crashed { Err(io::Error::other("the disk has lost power")) } else { Ok(()) }
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.read_only { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { self.check() }
    }

    fn check_opens(&self) -> io::Result<()> {
        match self.no_descriptors {
            true => Err(Errno::MFILE.into()),
            false => self.check_writable(),
        }
    }

    fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.name_changes.push(change);
    }

    /// Counts a call. Power may be lost during it, which leaves its change applied but unsynced.
    fn count_call(&mut self) -> io::Result<()> {
        self.calls += 1;
        if self.crash_at_call.is_some_and(|at| self.calls >= at) {
            self.crashed = true;
        }
        self.check()
    }

    /// Counts a sync, and injects a scheduled power loss or sync failure.
    fn count_sync(&mut self) -> io::Result<()> {
        self.check()?;
        self.count_call()?;
        self.syncs += 1;
        if self.crash_at.is_some_and(|at| self.syncs >= at) {
            self.crashed = true;
        }
        if self.fail_at == Some(self.syncs) {
            return Err(io::Error::other("the disk refused the sync"));
        }
        self.check()
    }

    fn used(&self) -> u64 {
        self.names.values().map(|file| self.files[*file].now.len() as u64).sum()
    }
}

#[derive(Debug)]
struct NoLock;

impl Lock for NoLock {}

impl Disk for CrashDisk {
    fn list_files(&self) -> io::Result<Vec<String>> {
        let state = self.locked();
        state.check()?;
        Ok(state.names.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.locked();
        state.check_opens()?;
        let file = state.files.len();
        state.files.push(FileState::default());
        state.change_name(NameChange::Linked(name.to_owned(), file));
        state.count_call()?;
        Ok(Arc::new(CrashFile { disk: self.clone(), file, _handle: state.handles.clone() }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.locked();
        state.check_opens()?;
        let file = *state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(CrashFile { disk: self.clone(), file, _handle: state.handles.clone() }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.locked();
        state.check_writable()?;
        let file = *state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        state.change_name(NameChange::Unlinked(from.to_owned()));
        state.change_name(NameChange::Linked(to.to_owned(), file));
        state.count_call()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.locked();
        state.check_writable()?;
        if !state.names.contains_key(name) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change_name(NameChange::Unlinked(name.to_owned()));
        state.count_call()
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.locked();
        state.count_sync()?;
        state.synced_names = state.names.clone();
        state.name_changes.clear();
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let state = self.locked();
        state.check()?;
        Ok(state.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(state.used())))
    }

    /// Deterministic, so that replaying a simulation writes the same bytes.
    fn nonce(&self) -> [u8; 16] {
        let mut state = self.locked();
        state.nonces += 1;
        let mut rng = SplitMix64(state.nonces);
        let (high, low) = (rng.next_u64(), rng.next_u64());
        ((u128::from(high) << 64) | u128::from(low)).to_be_bytes()
    }

    fn lock(&self) -> Result<Box<dyn Lock>, LockError> {
        self.locked().check_writable().map_err(LockError::Io)?;
        Ok(Box::new(NoLock))
    }
}

#[derive(Debug)]
struct CrashFile {
    disk: CrashDisk,
    file: usize,
    _handle: Arc<()>,
}

impl CrashFile {
    /// Fails if the file cannot grow to `length`.
    fn check_space(&self, length: u64) -> io::Result<()> {
        let fits = length.saturating_sub(self.length()?) <= self.disk.free_bytes()?;
        if fits { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    fn change(&self, change: Change) -> io::Result<()> {
        let mut state = self.disk.locked();
        state.check_writable()?;
        let file = &mut state.files[self.file];
        file.check_changeable(&change)?;
        change.apply(&mut file.now);
        file.changes.push(change);
        state.count_call()
    }
}

impl DiskFile for CrashFile {
    fn length(&self) -> io::Result<u64> {
        let state = self.disk.locked();
        state.check()?;
        Ok(state.files[self.file].now.len() as u64)
    }

    fn read_at(&self, into: &mut [u8], position: u64) -> io::Result<()> {
        let state = self.disk.locked();
        state.check()?;
        let from = position as usize;
        let file = &state.files[self.file];
        file.check_readable(from, into.len())?;
        let bytes = file.now.get(from..from + into.len());
        into.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn read_uncached(&self, into: &mut [u8], position: u64) -> io::Result<()> {
        let mut state = self.disk.locked();
        let file = &mut state.files[self.file];
        if std::mem::take(&mut file.has_stale_cache) {
            file.now.clone_from(&file.synced);
            file.changes.iter().for_each(|change| change.apply(&mut file.now));
        }
        drop(state);
        self.read_at(into, position)
    }

    fn write_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let bytes: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
        self.check_space(position + bytes.len() as u64)?;
        self.change(Change::Bytes { at: position as usize, bytes })
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.locked();
        let result = state.count_sync();
        if result.is_err() && std::mem::take(&mut state.drops_pages) {
            state.files[self.file].changes.clear();
            state.files[self.file].has_stale_cache = true;
        }
        result?;
        let file = &mut state.files[self.file];
        let FileState { synced, changes, .. } = file;
        for change in changes.drain(..) {
            change.apply(synced);
        }
        Ok(())
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.change(Change::Length(length as usize))
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.check_space(length)?;
        let longer = (length as usize).max(self.length()? as usize);
        self.change(Change::Length(longer))
    }
}
