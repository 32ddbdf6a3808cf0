//! The allocator's controls: jemalloc's total, and how long it keeps freed pages.
//!
//! This is the only crate of the broker that may have unsafe code. `tikv-jemalloc-ctl` has no wrapper
//! for the decay times, and a caller that names another key must vouch for its type.

pub use tikv_jemalloc_ctl::Result;
use tikv_jemalloc_ctl::{Access, Name, epoch, opt, stats};

/// The bytes that the process has allocated and not freed, including those in threads' caches.
///
/// # Errors
/// jemalloc has refused the request.
pub fn allocated_bytes() -> Result<u64> {
    epoch::advance()?;
    Ok(stats::allocated::read()? as u64)
}

/// Lets all arenas keep freed pages for the configured time, or return them to the system at once.
///
/// # Errors
/// jemalloc has refused a request.
pub fn keep_freed_pages(keeps: bool) -> Result<()> {
    let decay_ms = if keeps { Decay::Configured.read()? } else { 0 };
    Decay::OfNewArenas.write(decay_ms)?;
    for arena in initialized_arenas()? {
        Decay::OfArena(arena).write(decay_ms)?;
    }
    Ok(())
}

/// The milliseconds for which freed pages are kept.
#[derive(Clone, Copy)]
enum Decay {
    Configured,
    OfNewArenas,
    OfArena(u32),
}

impl Decay {
    fn read(self) -> Result<isize> {
        self.access(|name| name.read())
    }

    fn write(self, decay_ms: isize) -> Result<()> {
        self.access(|name| name.write(decay_ms))
    }

    fn access<T>(self, access: impl FnOnce(Name<'_, isize>) -> Result<T>) -> Result<T> {
        let key = match self {
            Decay::Configured => "opt.dirty_decay_ms\0".to_owned(),
            Decay::OfNewArenas => "arenas.dirty_decay_ms\0".to_owned(),
            Decay::OfArena(arena) => format!("arena.{arena}.dirty_decay_ms\0"),
        };
        // SAFETY: Each of these keys is an `ssize_t`. jemalloc synchronizes the access to it, and
        // refuses a value that is out of range.
        access(unsafe { Name::new(key.as_bytes()) }?)
    }
}

fn initialized_arenas() -> Result<Vec<u32>> {
    // This refreshes the list of initialized arenas.
    epoch::advance()?;
    let mut arenas = Vec::new();
    for arena in 0..opt::narenas::read()? {
        let key = format!("arena.{arena}.initialized\0");
        // SAFETY: The key is a `bool` that any thread may read.
        if unsafe { Name::<bool>::new(key.as_bytes()) }?.read()? {
            arenas.push(arena);
        }
    }
    Ok(arenas)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_arena_stops_keeping_freed_pages_and_starts_again() {
        let configured = Decay::Configured.read().unwrap();
        assert!(configured > 0);
        for (keeps, expected) in [(false, 0), (true, configured)] {
            keep_freed_pages(keeps).unwrap();
            let arenas = initialized_arenas().unwrap();
            assert!(!arenas.is_empty());
            for decay in arenas.into_iter().map(Decay::OfArena).chain([Decay::OfNewArenas]) {
                assert_eq!(decay.read().unwrap(), expected);
            }
        }
    }
}
