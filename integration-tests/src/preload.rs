//! Builds the `LD_PRELOAD` shims in `preload/` with the system's C compiler, and provides their
//! environment. They simulate power loss, disk faults and clock jumps, and redirect connections.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

/// The shims' sources are part of the binary, because the packaged driver has no checkout.
const SOURCES: [(&str, &str); 5] = [
    ("bad_disk", include_str!("../preload/bad_disk.c")),
    ("detour", include_str!("../preload/detour.c")),
    ("power_loss", include_str!("../preload/power_loss.c")),
    ("slow_disk", include_str!("../preload/slow_disk.c")),
    ("wrong_clock", include_str!("../preload/wrong_clock.c")),
];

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
    let (_, text) = SOURCES.iter().find(|(known, _)| *known == name).context("an unknown shim")?;
    // An installed driver has no target directory, so its script names another one.
    let dir = match std::env::var_os("CHAOS_SHIM_DIR") {
        Some(named) => std::path::absolute(named)?,
        None => crate::binary::target_folder().join("preload"),
    };
    std::fs::create_dir_all(&dir).with_context(|| format!("creating {}", dir.display()))?;
    let library = dir.join(format!("{name}-{:08x}.so", crc32c::crc32c(text.as_bytes())));
    if library.exists() {
        return Ok(library);
    }
    // Build under a temporary name, because another test process may be building or loading it.
    let aside = dir.join(format!("{name}-{}.so", std::process::id()));
    let source = tempfile::Builder::new().prefix(name).suffix(".c").tempfile_in(&dir)?;
    std::fs::write(source.path(), text)?;
    let compiler = std::env::var_os("CC").unwrap_or_else(|| "cc".into());
    let built = Command::new(&compiler)
        .args(["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-o"])
        .arg(&aside)
        .arg(source.path())
        .args(["-ldl", "-lpthread"])
        .output()
        .with_context(|| {
            format!(
                "running {}: faults of disks, clocks and the network need a C compiler; install \
                 gcc and libc6-dev, or choose --faults kill,pause",
                compiler.display()
            )
        })?;
    ensure!(
        built.status.success(),
        "building the shim: {}",
        String::from_utf8_lossy(&built.stderr)
    );
    std::fs::rename(&aside, &library)?;
    Ok(library)
}
