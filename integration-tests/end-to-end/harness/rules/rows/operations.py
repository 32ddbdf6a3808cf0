"""What operators do to a queue: removing chosen messages, and pausing it."""

import json

from harness.rules.broker import ADMIN
from harness.rules.vhost import Vhost
from harness.rules.way import Basis, Way


def remove_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", messages=1)
    basis = _basis(vhost, "jobs")
    vhost.deny(read="jobs")
    with way.refused("access"):
        way.remove("jobs", basis)
    assert vhost.ready("jobs") == 1
    vhost.permit()
    way.remove("jobs", basis)
    assert vhost.ready("jobs") == 0


def pause_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", messages=2)
    vhost.deny(configure="jobs")
    with way.refused("access"):
        way.pause("jobs")
    assert vhost.channel.basic_get("jobs", auto_ack=True)[2] == b"job"
    vhost.permit()
    way.pause("jobs")
    assert vhost.channel.basic_get("jobs")[2] is None


def exclusive_operations(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("owned", messages=1, owned=True)
    with way.refused("owner"):
        way.remove("owned", _basis(vhost, "owned"))
    with way.refused("owner"):
        way.pause("owned")
    assert vhost.channel.basic_get("owned")[2] == b"job"


def _basis(vhost: Vhost, queue: str) -> Basis:
    done = vhost.broker.cli(ADMIN, "queue", "describe", queue, "--json", f"--vhost={vhost.name}")
    done.check_returncode()
    described = json.loads(done.stdout)
    return described["id"], described["epoch"]
