//! System memory detection: the machine's physical memory, or a lower cgroup limit (v1 or v2).

use std::path::{Path, PathBuf};

/// The available memory and where the figure came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineMemory {
    pub bytes: u64,
    /// The file that it was read from.
    pub source: PathBuf,
}

/// The most memory that this process may use, or `None` if the system does not report it.
#[must_use]
pub fn machine_memory() -> Option<MachineMemory> {
    read(Path::new("/"))
}

/// The minimum of physical memory and the limits of all enclosing cgroups. `root` is the root of
/// the file system.
fn read(root: &Path) -> Option<MachineMemory> {
    let groups = std::fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().filter_map(limit_files).flat_map(|(mount, path, files)| {
        // A cgroup's limit applies to all its descendants. Inside a container the path may be the
        // host's. Then only the files at the mount point exist, and they hold the right limit.
        let below: Vec<PathBuf> =
            Path::new(path.trim_start_matches('/')).ancestors().map(|at| mount.join(at)).collect();
        below.into_iter().flat_map(move |dir| files.map(|file| dir.join(file)))
    });
    limits
        .filter_map(|file| {
            let bytes = parse_limit(&std::fs::read_to_string(root.join(&file)).ok()?)?;
            Some(MachineMemory { bytes, source: Path::new("/").join(file) })
        })
        .chain(physical_memory(root))
        .filter(|memory| memory.bytes > 0)
        .min_by_key(|memory| memory.bytes)
}

/// Parses a memory line of `/proc/self/cgroup` into the hierarchy's mount point, the cgroup's path
/// and the names of the files with limits.
fn limit_files(line: &str) -> Option<(PathBuf, &str, [&'static str; 2])> {
    let mut parts = line.splitn(3, ':');
    let (_number, controllers, path) = (parts.next()?, parts.next()?, parts.next()?);
    if controllers.is_empty() {
        // Above `memory.high`, the kernel throttles the process almost to a halt.
        return Some((PathBuf::from("sys/fs/cgroup"), path, ["memory.max", "memory.high"]));
    }
    let memory = controllers.split(',').any(|controller| controller == "memory");
    // Only `memory.stat` shows the limit of a parent that a container cannot see.
    let files = ["memory.limit_in_bytes", "memory.stat"];
    memory.then(|| (PathBuf::from("sys/fs/cgroup/memory"), path, files))
}

/// Reads a bare number, or the limit in a `memory.stat`. In cgroup v2, "max" means no limit.
fn parse_limit(contents: &str) -> Option<u64> {
    let stated = contents.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    stated.unwrap_or(contents).trim().parse().ok()
}

fn physical_memory(root: &Path) -> Option<MachineMemory> {
    let contents = std::fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let line = contents.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(MachineMemory { bytes: kib.checked_mul(1024)?, source: "/proc/meminfo".into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine of 8 GiB with these files.
    fn machine(name: &str, files: &[(&str, &str)]) -> (PathBuf, Option<MachineMemory>) {
        let root =
            std::env::temp_dir().join(format!("bellwether-machine-{}-{name}", std::process::id()));
        let all = [("proc/meminfo", "MemTotal:        8388608 kB\nMemFree: 1 kB\n")];
        for (file, text) in all.iter().chain(files) {
            let file = root.join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        let found = read(&root);
        std::fs::remove_dir_all(&root).unwrap();
        (root, found)
    }

    #[test]
    fn without_cgroups_the_limit_is_the_machine_memory() {
        let (_, found) = machine("plain", &[]);
        let found = found.unwrap();
        assert_eq!((found.bytes, found.source), (8 << 30, "/proc/meminfo".into()));
    }

    #[test]
    fn tightest_cgroup_v2_limit_applies_at_any_level() {
        let (_, found) = machine(
            "v2",
            &[
                ("proc/self/cgroup", "0::/system.slice/broker.service\n"),
                ("sys/fs/cgroup/system.slice/broker.service/memory.max", "max\n"),
                ("sys/fs/cgroup/system.slice/memory.max", "1073741824\n"),
            ],
        );
        let found = found.unwrap();
        assert_eq!(found.bytes, 1 << 30);
        assert_eq!(found.source, Path::new("/sys/fs/cgroup/system.slice/memory.max"));
    }

    #[test]
    fn cgroup_v1_limit_applies_unless_it_means_unlimited() {
        let group = "5:cpu:/\n4:memory:/box\n0::/\n";
        let limit = "sys/fs/cgroup/memory/box/memory.limit_in_bytes";
        let (_, found) = machine("v1", &[("proc/self/cgroup", group), (limit, "268435456\n")]);
        assert_eq!(found.unwrap().bytes, 256 << 20);
        let (_, found) =
            machine("v1-open", &[("proc/self/cgroup", group), (limit, "9223372036854771712\n")]);
        assert_eq!(found.unwrap().bytes, 8 << 30);
    }

    #[test]
    fn memory_high_applies_if_it_is_lower() {
        let files = [
            ("proc/self/cgroup", "0::/\n"),
            ("sys/fs/cgroup/memory.max", "1073741824\n"),
            ("sys/fs/cgroup/memory.high", "536870912\n"),
        ];
        assert_eq!(machine("high", &files).1.unwrap().bytes, 512 << 20);
    }

    #[test]
    fn cgroup_v1_limit_of_a_hidden_parent_applies() {
        let files = [
            ("proc/self/cgroup", "9:memory:/ecs/task/container\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/memory.stat", "rss 1\nhierarchical_memory_limit 536870912\n"),
        ];
        assert_eq!(machine("parent", &files).1.unwrap().bytes, 512 << 20);
    }

    #[test]
    fn container_uses_the_limit_at_the_cgroup_mount_root() {
        let (_, found) = machine(
            "container",
            &[
                ("proc/self/cgroup", "0::/docker/0123456789ab\n"),
                ("sys/fs/cgroup/memory.max", "536870912\n"),
            ],
        );
        assert_eq!(found.unwrap().bytes, 512 << 20);
    }
}
