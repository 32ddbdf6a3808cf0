"""The limits of a virtual host and of a user, and operator policies."""

from harness import eventually
from harness.rules.vhost import Vhost
from harness.rules.way import Message, Way


def vhost_connections(way: Way, vhost: Vhost) -> None:
    # The administrator's AMQP connection is the first.
    vhost.broker.api("PUT", f"vhost-limits/{vhost.name}/max-connections", {"value": 2})
    way.stay_connected()
    with way.refused("connections"):
        way.stay_connected()


def user_connections(way: Way, vhost: Vhost) -> None:
    limited = _limited_user(way, vhost, "max-connections")
    limited.stay_connected()
    with way.refused("connections"):
        limited.stay_connected()
    way.stay_connected()
    eventually("the refusal is audited", lambda: vhost.broker.audited_refusals(limited.user))


def user_channels(way: Way, vhost: Vhost) -> None:
    limited = _limited_user(way, vhost, "max-channels")
    limited.stay_connected()
    with way.refused("channels"):
        limited.stay_connected()
    way.stay_connected()


def uncounted_connections(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    vhost.broker.api("PUT", f"vhost-limits/{vhost.name}/max-connections", {"value": 0})
    way.publish(Message())
    assert vhost.ready("jobs") == 1


def vhost_queues(way: Way, vhost: Vhost) -> None:
    vhost.broker.api("PUT", f"vhost-limits/{vhost.name}/max-queues", {"value": 1})
    way.declare_queue("within")
    with way.refused("queues"):
        way.declare_queue("beyond")
    way.declare_queue("within")
    assert vhost.has("queues", "within") and not vhost.has("queues", "beyond")


def operator_policy(way: Way, vhost: Vhost) -> None:
    cap = {"pattern": "^jobs", "definition": {"max-length": 1}}
    vhost.broker.api("PUT", f"operator-policies/{vhost.name}/cap", cap)
    vhost.add_queue("jobs", messages=1, key="#")
    way.publish(Message(body=b"newest"))
    assert vhost.channel.basic_get("jobs", auto_ack=True)[2] == b"newest"


def _limited_user(way: Way, vhost: Vhost, limit: str) -> Way:
    """A new user, because the connections of earlier cells may still be closing."""
    vhost.broker.add_user(vhost.name)
    vhost.broker.api("PUT", f"user-limits/{vhost.name}/{limit}", {"value": 1})
    return way.as_user(vhost.name)
