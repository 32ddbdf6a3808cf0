//! Builds the `LD_PRELOAD` shims in `preload/` with the system's C compiler, and provides their
//! environment. They simulate power loss, disk faults and clock jumps, and redirect connections.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

/// How the power-loss shim treats `fsync` and `fdatasync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syncs {
    /// Synced data survives when the process is killed.
    Kept,
    /// After this many calls, syncs do nothing. A durability test must then fail.
    IgnoredAfter(u32),
}

/// A library to preload, with its environment variables.
#[derive(Clone, Debug)]
pub struct Shim {
    library: PathBuf,
    settings: Vec<(OsString, OsString)>,
}

/// When the process dies, it loses its unsynced writes under `dir`.
pub fn power_loss(dir: &Path, syncs: Syncs) -> Result<Shim> {
    static BUILT: Built = Built::new();
    let mut settings = vec![("POWER_LOSS_FOLDER".into(), dir.as_os_str().to_owned())];
    if let Syncs::IgnoredAfter(count) = syncs {
        settings.push(("POWER_LOSS_SYNCS".into(), count.to_string().into()));
    }
    Ok(Shim { library: library("power_loss", &BUILT)?, settings })
}

/// Delays each sync by the number of milliseconds in `file`, if that exists. Reads hang while the
/// file `hung_reads` exists.
pub fn slow_disk(file: &Path, hung_reads: &Path) -> Result<Shim> {
    static BUILT: Built = Built::new();
    let settings = vec![
        ("SLOW_DISK_FILE".into(), file.as_os_str().to_owned()),
        ("HUNG_READS_FILE".into(), hung_reads.as_os_str().to_owned()),
    ];
    Ok(Shim { library: library("slow_disk", &BUILT)?, settings })
}

/// Makes the disk under `dir` fail as `file` specifies: `full`, or `sync` for failing syncs.
pub fn bad_disk(dir: &Path, file: &Path) -> Result<Shim> {
    static BUILT: Built = Built::new();
    let settings = vec![
        ("BAD_DISK_FOLDER".into(), dir.as_os_str().to_owned()),
        ("BAD_DISK_FILE".into(), file.as_os_str().to_owned()),
    ];
    Ok(Shim { library: library("bad_disk", &BUILT)?, settings })
}

/// Sets the wall clock ahead by the number of milliseconds in `file`, if that exists.
pub fn wrong_clock(file: &Path) -> Result<Shim> {
    static BUILT: Built = Built::new();
    let settings = vec![("WRONG_CLOCK_FILE".into(), file.as_os_str().to_owned())];
    Ok(Shim { library: library("wrong_clock", &BUILT)?, settings })
}

/// Redirects connects to loopback ports. Each line of `file` holds a port and its replacement.
pub fn detour(file: &Path) -> Result<Shim> {
    static BUILT: Built = Built::new();
    let settings = vec![("DETOUR_FILE".into(), file.as_os_str().to_owned())];
    Ok(Shim { library: library("detour", &BUILT)?, settings })
}

/// The environment for running a process under these shims. Earlier shims intercept calls first.
#[must_use]
pub fn under(shims: Vec<Shim>) -> Vec<(OsString, OsString)> {
    let libraries: Vec<&OsStr> = shims.iter().map(|shim| shim.library.as_os_str()).collect();
    let mut environment = vec![("LD_PRELOAD".into(), libraries.join(OsStr::new(":")))];
    environment.extend(shims.into_iter().flat_map(|shim| shim.settings));
    environment
}

type Built = OnceLock<Result<PathBuf, String>>;

/// The shared library, built once per process. Its name includes a checksum of the source, so
/// parallel tests can share it.
fn library(name: &str, built: &Built) -> Result<PathBuf> {
    built
        .get_or_init(|| build(name).map_err(|error| format!("{error:#}")))
        .clone()
        .map_err(anyhow::Error::msg)
}

fn build(name: &str) -> Result<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("preload/{name}.c"));
    let text = std::fs::read(&source).with_context(|| format!("reading {}", source.display()))?;
    let dir = crate::binary::target_folder().join("preload");
    std::fs::create_dir_all(&dir)?;
    let library = dir.join(format!("{name}-{:08x}.so", crc32c::crc32c(&text)));
    if library.exists() {
        return Ok(library);
    }
    // Build under a temporary name, because another test process may be building or loading it.
    let aside = dir.join(format!("{name}-{}.so", std::process::id()));
    let compiler = std::env::var_os("CC").unwrap_or_else(|| "cc".into());
    let built = Command::new(&compiler)
        .args(["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-o"])
        .arg(&aside)
        .arg(&source)
        .args(["-ldl", "-lpthread"])
        .output()
        .with_context(|| format!("running {}", compiler.display()))?;
    ensure!(
        built.status.success(),
        "building the shim: {}",
        String::from_utf8_lossy(&built.stderr)
    );
    std::fs::rename(&aside, &library)?;
    Ok(library)
}
