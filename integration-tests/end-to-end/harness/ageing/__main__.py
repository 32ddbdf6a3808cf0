"""Ages a cluster, and fails if any resource keeps rising after the first half of a phase."""

import argparse
import sys
from contextlib import ExitStack

from harness.ageing.phases import churn, leaks, stay_quiet
from harness.ageing.residents import Residents
from harness.ageing.usage import EXACT_ALLOCATOR, Usage, floors
from harness.churn.cluster import Cluster

PAUSE_SECONDS = 5


def report(phase: str, cluster: Cluster, residents: Residents, samples: list[Usage]) -> bool:
    """Returns whether everything stayed level."""
    found = leaks(cluster, residents, samples)
    print(f"{phase}: the first sample after the warm-up, the floor of each part, the last sample")
    for name, values in floors(samples).items():
        verdict = "RISING" if name in found else "level"
        print(f"  {verdict:6} {name}: {samples[0][name]} {values} {samples[-1][name]}", flush=True)
    return not found


def main() -> int:
    parser = argparse.ArgumentParser(prog="run.sh --ageing", description=__doc__)
    parser.add_argument("--quiet-minutes", type=int, default=10, help="default: 10")
    parser.add_argument("--churn-rounds", type=int, default=60, help="0 or at least 6; default: 60")
    options = parser.parse_args()
    is_level = True
    with ExitStack() as cleanup:
        cluster = Cluster(cleanup, EXACT_ALLOCATOR)
        residents = Residents(cluster, cleanup)
        if rounds := options.quiet_minutes * 60 // PAUSE_SECONDS:
            samples = stay_quiet(cluster, residents, rounds, PAUSE_SECONDS)
            is_level &= report("Quiet", cluster, residents, samples)
        if rounds := options.churn_rounds:
            samples = churn(cluster, residents, rounds, tenants=rounds)
            is_level &= report("Churn", cluster, residents, samples)
    return 0 if is_level else 1


sys.exit(main())
