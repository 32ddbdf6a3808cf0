//! Detection of a closed standard output, for commands that remove the messages they write.
//!
//! A write does not reveal it. The Rust runtime replaces a closed descriptor with /dev/null before
//! `main`, and ignores the error of a descriptor that is not open for writing.

use std::io;

use rustix::fs::{FileType, OFlags};

use crate::outcome::Failure;

/// Fails if writes to standard output would vanish without the user having asked for that.
pub fn require_open() -> Result<(), Failure> {
    match is_closed() {
        Ok(false) => Ok(()),
        Ok(true) => Err(Failure::usage(
            "standard output is closed, so the messages would be lost; to discard them on \
             purpose, redirect it with >/dev/null",
        )),
        Err(error) => Err(Failure::NotDone(format!("cannot check standard output: {error}"))),
    }
}

/// The runtime opens its replacement for reading and writing, and `>/dev/null` only for writing.
fn is_closed() -> io::Result<bool> {
    let mode = rustix::fs::fcntl_getfl(io::stdout())? & OFlags::RWMODE;
    if mode != OFlags::RDWR {
        return Ok(mode == OFlags::RDONLY);
    }
    let out = rustix::fs::fstat(io::stdout())?;
    Ok(FileType::from_raw_mode(out.st_mode) == FileType::CharacterDevice
        && rustix::fs::stat("/dev/null").is_ok_and(|null| null.st_rdev == out.st_rdev))
}
