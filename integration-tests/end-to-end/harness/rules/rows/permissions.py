"""Permissions, topic permissions and their revocation."""

from harness.rules.vhost import Vhost
from harness.rules.way import Message, Way


def publish_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    way.publish(Message())
    vhost.deny(write=way.written_object)
    with way.refused("access"):
        way.publish(Message())
    assert vhost.ready("jobs") == 1


def queue_publish_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs")
    way.publish(Message("jobs", exchange=""))
    vhost.deny(write="amq.default")
    with way.refused("access"):
        way.publish(Message("jobs", exchange=""))
    assert vhost.ready("jobs") == 1


def transaction_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    way.prepare_transaction(Message())()
    vhost.deny(write=way.written_object)
    with way.refused("access"):
        way.prepare_transaction(Message())()
    assert vhost.ready("jobs") == 1


def consume_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", messages=1)
    vhost.add_queue("secret", messages=1)
    vhost.deny(read="secret")
    with way.refused("access"):
        way.consume("secret")()
    assert vhost.ready("secret") == 1
    assert way.consume("jobs")() == b"job"


def subscribe_permission(way: Way, vhost: Vhost) -> None:
    vhost.deny(read="amq.topic")
    with way.refused("access"):
        way.subscribe("news")
    vhost.permit()
    take = way.subscribe("news")
    vhost.channel.basic_publish("amq.topic", "news", b"job")
    assert take() == b"job"


def browse_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", messages=1)
    vhost.deny(read="jobs")
    with way.refused("access"):
        way.browse("jobs")
    vhost.permit()
    assert way.browse("jobs") == b"job"


def purge_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", messages=1)
    vhost.deny(read="jobs")
    with way.refused("access"):
        way.purge("jobs")
    assert vhost.ready("jobs") == 1
    vhost.permit()
    way.purge("jobs")
    assert vhost.ready("jobs") == 0


def declare_queue_permission(way: Way, vhost: Vhost) -> None:
    vhost.deny(configure="secret")
    with way.refused("access"):
        way.declare_queue("secret")
    way.declare_queue("jobs")
    assert vhost.has("queues", "jobs") and not vhost.has("queues", "secret")


def dead_letter_permission(way: Way, vhost: Vhost) -> None:
    vhost.channel.exchange_declare("secret")
    vhost.channel.exchange_declare("failed")
    vhost.deny(write="secret")
    with way.refused("access"):
        way.declare_queue("detour", dead_letter_exchange="secret")
    way.declare_queue("jobs", dead_letter_exchange="failed")
    assert vhost.has("queues", "jobs") and not vhost.has("queues", "detour")


def delete_queue_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs")
    vhost.add_queue("secret")
    vhost.deny(configure="secret")
    with way.refused("access"):
        way.delete_queue("secret")
    way.delete_queue("jobs")
    assert vhost.has("queues", "secret") and not vhost.has("queues", "jobs")


def declare_exchange_permission(way: Way, vhost: Vhost) -> None:
    vhost.deny(configure="secret")
    with way.refused("access"):
        way.declare_exchange("secret")
    way.declare_exchange("events")
    assert vhost.has("exchanges", "events") and not vhost.has("exchanges", "secret")


def delete_exchange_permission(way: Way, vhost: Vhost) -> None:
    vhost.channel.exchange_declare("events")
    vhost.channel.exchange_declare("secret")
    vhost.deny(configure="secret")
    with way.refused("access"):
        way.delete_exchange("secret")
    way.delete_exchange("events")
    assert vhost.has("exchanges", "secret") and not vhost.has("exchanges", "events")


def bind_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="old")
    for missing in ({"read": "amq.topic"}, {"write": "jobs"}):
        vhost.deny(**missing)
        with way.refused("access"):
            way.bind("jobs", "secret")
    vhost.permit()
    way.bind("jobs", "news")
    assert sorted(vhost.keys("jobs")) == ["news", "old"]


def unbind_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="news")
    for missing in ({"read": "amq.topic"}, {"write": "jobs"}):
        vhost.deny(**missing)
        with way.refused("access"):
            way.unbind("jobs", "news")
    assert vhost.keys("jobs") == ["news"]
    vhost.permit()
    way.unbind("jobs", "news")
    assert vhost.keys("jobs") == []


def topic_write_permission(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    vhost.permit_topics(write="^news$")
    with way.refused("access"):
        way.publish(Message("secret"))
    way.publish(Message("news"))
    assert vhost.ready("jobs") == 1


def topic_read_permission(way: Way, vhost: Vhost) -> None:
    vhost.permit_topics(read="^news$")
    with way.refused("access"):
        way.subscribe("#")
    take = way.subscribe("news")
    for key in ("secret", "news"):
        vhost.channel.basic_publish("amq.topic", key, key)
    assert take() == b"news"


def publisher_revocation(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    send = way.prepare(Message())
    send()
    vhost.deny(write=way.written_object)
    with way.refused("access"):
        send()
    assert vhost.ready("jobs") == 1


def consumer_revocation(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs")
    take = way.consume("jobs")
    vhost.deny(read="unrelated")
    vhost.channel.basic_publish("", "jobs", b"job")
    assert take() == b"job"
    vhost.deny(read="jobs")
    vhost.channel.basic_publish("", "jobs", b"secret")
    with way.refused("revoked"):
        take()


def subscriber_revocation(way: Way, vhost: Vhost) -> None:
    take = way.subscribe("news")
    vhost.deny(read="unrelated")
    vhost.channel.basic_publish("amq.topic", "news", b"job")
    assert take() == b"job"
    vhost.permit(read="")
    vhost.channel.basic_publish("amq.topic", "news", b"secret")
    with way.refused("revoked"):
        take()
