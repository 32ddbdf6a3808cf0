"""Checks random topologies with consecutive seeds."""

import argparse
import itertools
import random
import sys
import time
from contextlib import closing

from harness import TIMEOUT_SECONDS, Cluster

from .full_tenant import FullTenantScenario
from .restored import RestoredScenario
from .scenario import Scenario


def main() -> int:
    parser = argparse.ArgumentParser(prog="run.sh --topologies", description=__doc__)
    add = parser.add_argument
    add("--seed", type=int, default=random.getrandbits(32), help="the first seed (default: new)")
    add("--minutes", type=float, default=0, help="how long to start seeds (default: one seed)")
    add("--timeout", type=float, default=TIMEOUT_SECONDS, help="seconds to wait for progress")
    add("--keep-going", action="store_true", help="do not stop at the first seed that fails")
    add("--restore", action="store_true", help="back up, delete and restore each topology midway")
    add("--full", action="store_true", help="begin each topology in a tenant at its max-bytes")
    options = parser.parse_args()
    usual = FullTenantScenario if options.full else Scenario
    scenario = RestoredScenario if options.restore else usual
    deadline, failed = time.monotonic() + options.minutes * 60, []
    with closing(Cluster()) as cluster:
        for seed in itertools.count(options.seed):
            print(f"seed {seed}: ", end="", flush=True)
            try:
                print(scenario(cluster, seed, options.timeout).check())
            except AssertionError as error:
                print(error)
                failed.append(seed)
            if time.monotonic() > deadline or (failed and not options.keep_going):
                break
    print(f"{seed - options.seed + 1} seeds checked; failed: {failed or 'none'}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
