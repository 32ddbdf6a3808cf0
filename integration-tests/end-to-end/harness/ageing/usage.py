"""What a cluster uses beyond its memory pools, and whether that keeps rising."""

import re
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

from harness.churn.cluster import Cluster

Usage = dict[str, int]

# Freed memory returns to the allocator and the system at once, so the figures show what is in use.
EXACT_ALLOCATOR = {"_RJEM_MALLOC_CONF": "tcache:false,dirty_decay_ms:0,muzzy_decay_ms:0"}
UNCOUNTED = "uncounted KiB"
# Hash tables and histories grow in steps until they are full.
TOLERATED_KIB = 64
PARTS = 3


def measure(cluster: Cluster) -> Usage:
    usage = {"znodes": len(cluster.nodes())}
    pages = zip(cluster.servers, cluster.metrics(), strict=True)
    for number, (server, page) in enumerate(pages, 1):
        lines = (line.rpartition(" ") for line in page.splitlines() if not line.startswith("#"))
        series = {name: float(value) for name, _, value in lines}
        figures = {
            UNCOUNTED: uncounted_bytes(series, server.pid) // 1024,
            "descriptors": int(series["process_open_fds"]),
            "tasks": int(series["bellwether_tasks"]),
            "files": sum(1 for _ in (server.path / "data").rglob("*")),
            "metric series": len(series),
        }
        usage |= {f"{name} of broker {number}": value for name, value in figures.items()}
    return usage


def uncounted_bytes(series: dict[str, float], pid: int) -> int:
    """A build without the allocator's total is measured by its resident heap."""
    total = series.get("bellwether_memory_allocated_bytes", 0)
    if total:
        return int(series["bellwether_memory_uncounted_bytes"])
    resident = re.search(r"RssAnon:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    assert resident, f"process {pid} has no resident memory"
    pools = (it for name, it in series.items() if name.startswith("bellwether_memory_pool_bytes"))
    return int(resident[1]) * 1024 - int(sum(pools))


def floors(samples: Sequence[Usage]) -> dict[str, list[int]]:
    """Each figure's lowest value in each part of the samples, which passing work does not raise."""
    assert len(samples) >= PARTS, "too few samples"
    bounds = [len(samples) * part // PARTS for part in range(PARTS + 1)]
    parts = [samples[start:end] for start, end in pairwise(bounds)]
    return {name: [min(it[name] for it in part) for part in parts] for name in samples[0]}


def rising(samples: Sequence[Usage]) -> dict[str, list[int]]:
    """The floors of the figures that are higher in the last part than in the first."""
    return {
        name: values
        for name, values in floors(samples).items()
        if values[-1] - values[0] > tolerance(name)
    }


def tolerance(name: str) -> int:
    return TOLERATED_KIB if name.startswith(UNCOUNTED) else 0
