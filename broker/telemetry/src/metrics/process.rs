//! The standard Prometheus process metrics, and build information.

use super::{Family, Kind};

const fn process_family(name: &'static str, kind: Kind, help: &'static str) -> Family {
    Family { name, kind, labels: &[], help }
}

/// The running version, as a label. The value is always 1.
pub const BUILD: Family = Family {
    name: "bellwether_build_info",
    kind: Kind::Gauge,
    labels: &["version"],
    help: "Always 1. The label holds the running version.",
};

/// The families of the values that [`read`] returns, in the same order.
pub const FAMILIES: [Family; 7] = [
    process_family("process_cpu_seconds_total", Kind::Counter, "User and system CPU time used."),
    process_family("process_resident_memory_bytes", Kind::Gauge, "Resident memory size."),
    process_family("process_virtual_memory_bytes", Kind::Gauge, "Virtual memory size."),
    process_family("process_open_fds", Kind::Gauge, "Open file descriptors."),
    process_family("process_max_fds", Kind::Gauge, "Maximum number of open file descriptors."),
    process_family("process_threads", Kind::Gauge, "Threads in the process."),
    process_family(
        "process_start_time_seconds",
        Kind::Gauge,
        "Start time of the process as a Unix timestamp.",
    ),
];

/// Only Linux reports these values.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub fn read() -> [Option<f64>; FAMILIES.len()] {
    [None; FAMILIES.len()]
}

/// The current values, in the order of [`FAMILIES`]. `None` where the system does not report one.
#[cfg(target_os = "linux")]
#[must_use]
pub fn read() -> [Option<f64>; FAMILIES.len()] {
    use procfs::process::{LimitValue, Process};

    let Ok(process) = Process::myself() else { return [None; FAMILIES.len()] };
    let ticks = procfs::ticks_per_second() as f64;
    let stat = process.stat().ok();
    let began = stat.as_ref().and_then(|stat| {
        let boot = procfs::boot_time_secs().ok()?;
        Some(boot as f64 + stat.starttime as f64 / ticks)
    });
    let fds_max = process.limits().ok().map(|limits| match limits.max_open_files.soft_limit {
        LimitValue::Unlimited => f64::INFINITY,
        LimitValue::Value(most) => most as f64,
    });
    [
        stat.as_ref().map(|stat| (stat.utime + stat.stime) as f64 / ticks),
        stat.as_ref().map(|stat| (stat.rss * procfs::page_size()) as f64),
        stat.as_ref().map(|stat| stat.vsize as f64),
        process.fd_count().ok().map(|count| count as f64),
        fds_max,
        stat.as_ref().map(|stat| stat.num_threads as f64),
        began,
    ]
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_are_all_present_and_in_the_right_units() {
        let [cpu, resident, virtual_, fds, fds_max, threads, began] = read().map(Option::unwrap);
        assert!((0.0..1e6).contains(&cpu), "{cpu}");
        assert!(resident > 100_000.0 && resident < virtual_, "{resident} of {virtual_}");
        assert!(fds >= 3.0 && fds <= fds_max, "{fds} of {fds_max}");
        assert!(threads >= 1.0);
        assert!(began > 1.5e9, "{began}");
    }
}
