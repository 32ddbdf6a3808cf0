//! Reading of small text files that a user names, such as a config file or a certificate.

use std::io::{self, Read as _};
use std::path::Path;

/// Maximum file size. A larger file was named by mistake, and might not fit into memory.
const BYTES_MAX: u64 = 1 << 20;

/// Reads a UTF-8 file. The error for another encoding names it.
pub fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {BYTES_MAX} bytes")));
    }
    let is_utf16 = matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..]);
    if is_utf16 {
        return Err(io::Error::other("it looks like UTF-16; save it as UTF-8"));
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        io::Error::other(format!("line {line} is not UTF-8; save it as UTF-8"))
    })
}
