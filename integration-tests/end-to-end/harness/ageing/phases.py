"""The two phases. Each returns the usage after each of its rounds, except those of its warm-up."""

import time

from harness.ageing.residents import Residents
from harness.ageing.usage import Usage, measure, rising, tolerance
from harness.churn.cluster import Cluster
from harness.churn.workload import Round

# The HTTP API keeps a client for each user and virtual host until it has been idle for 105 s.
SETTLE_SECONDS = 150


def stay_quiet(cluster: Cluster, residents: Residents, rounds: int, pause: float) -> list[Usage]:
    """The pause is the workload: heartbeats and probes pass between the messages."""
    samples = []
    for _ in range(rounds):
        residents.tick()
        time.sleep(pause)
        samples.append(measure(cluster))
    return samples[rounds // 2 :]


def churn(cluster: Cluster, residents: Residents, rounds: int, tenants: int) -> list[Usage]:
    """Each round creates, uses and deletes every kind of object, in `/` and in another host.

    Users and virtual hosts take turns with `tenants` names. All other names are new.
    """
    samples = []
    for number in range(rounds):
        broker, tenant = number % len(cluster.brokers), number % tenants
        Round(cluster, f"app-{tenant}", "/", broker, f"-{number}").run()
        residents.tick()
        Round(cluster, f"owner-{tenant}", f"tenant-{tenant}", broker, f"-{number}").run()
        residents.tick()
        samples.append(measure(cluster))
    return samples[rounds // 2 :]


def leaks(cluster: Cluster, residents: Residents, samples: list[Usage]) -> dict[str, list[int]]:
    """The figures that have risen, and do not fall back to where they began."""
    found = rising(samples)
    deadline = time.monotonic() + SETTLE_SECONDS
    while found and time.monotonic() < deadline:
        (now,) = stay_quiet(cluster, residents, rounds=1, pause=1)
        found = {name: it for name, it in found.items() if now[name] > it[0] + tolerance(name)}
    return found
