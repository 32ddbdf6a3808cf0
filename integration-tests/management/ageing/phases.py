"""The two phases. Each returns the usage after each of its rounds, without those of its warm-up."""

import time

from churn.cluster import Cluster
from churn.workload import Round

from ageing.residents import Residents
from ageing.usage import Usage, measure


def stay_quiet(cluster: Cluster, residents: Residents, rounds: int, pause: float) -> list[Usage]:
    """The pause is the workload: heartbeats and probes pass between the messages."""
    samples = []
    for _ in range(rounds):
        residents.tick()
        time.sleep(pause)
        samples.append(measure(cluster))
    return samples[rounds // 2 :]


def churn(cluster: Cluster, residents: Residents, rounds: int) -> list[Usage]:
    """Each round creates, uses and deletes every kind of object, in `/` and in a new virtual host."""
    samples = []
    for number in range(rounds):
        broker = number % len(cluster.brokers)
        Round(cluster, f"app-{number}", "/", broker).run()
        residents.tick()
        Round(cluster, f"owner-{number}", f"tenant-{number}", broker).run()
        residents.tick()
        samples.append(measure(cluster))
    return samples[rounds // 2 :]
