"""Runs every scenario on $BELLWETHER_BIN, and writes the fixture of that binary's version."""

import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from harness import run_cli
from harness.releases import archive, cluster, dev, jobs, standalone

DEV_SCENARIOS = {"amqp": dev.fill_amqp, "features": dev.fill_features, "keys": dev.fill_keys}


def main() -> None:
    release = run_cli("--version").split()[1]
    fixture = archive.path_of(release)
    if fixture.exists():
        sys.exit(f"{fixture} exists. Only the release itself may write its fixture, and only once.")
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        for name in ("cluster", "standalone", "jobs", *DEV_SCENARIOS):
            (directory / name).mkdir()
        cluster.record(directory / "cluster")
        standalone.record(directory / "standalone")
        jobs.record(directory / "jobs")
        for name, fill in DEV_SCENARIOS.items():
            with ExitStack() as cleanup:
                fill(dev.Dev(cleanup, directory / name))
        archive.pack(directory, release)
    print(f"Wrote {fixture}. Add a class for {release} to test_releases.py.")


main()
