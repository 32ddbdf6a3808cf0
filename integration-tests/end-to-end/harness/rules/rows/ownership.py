"""What belongs to somebody else: queues, sessions, the broker's names and a user's name."""

from harness.rules.broker import ADMIN, IMPERSONATOR, USER
from harness.rules.vhost import Vhost
from harness.rules.way import Message, Way
from harness.rules.ways.mqtt import Mqtt


def exclusive_consume(way: Way, vhost: Vhost) -> None:
    _add_owned_and_shared(vhost)
    with way.refused("owner"):
        way.consume("owned")()
    assert vhost.ready("owned") == 1
    assert way.consume("shared")() == b"job"


def exclusive_browse(way: Way, vhost: Vhost) -> None:
    _add_owned_and_shared(vhost)
    with way.refused("owner"):
        way.browse("owned")
    assert way.browse("shared") == b"job"


def exclusive_bind(way: Way, vhost: Vhost) -> None:
    _add_owned_and_shared(vhost)
    with way.refused("owner"):
        way.bind("owned", "news")
    way.bind("shared", "news")
    assert "news" in vhost.keys("shared") and "news" not in vhost.keys("owned")


def exclusive_purge(way: Way, vhost: Vhost) -> None:
    _add_owned_and_shared(vhost)
    with way.refused("owner"):
        way.purge("owned")
    way.purge("shared")
    assert (vhost.ready("owned"), vhost.ready("shared")) == (1, 0)


def exclusive_delete(way: Way, vhost: Vhost) -> None:
    _add_owned_and_shared(vhost)
    with way.refused("owner"):
        way.delete_queue("owned")
    way.delete_queue("shared")
    assert vhost.ready("owned") == 1 and not vhost.has("queues", "shared")


def session_takeover(way: Way, vhost: Vhost) -> None:
    owner = Mqtt(vhost, ADMIN)
    pump = owner.connect("pump", persistent=True)
    pump.subscribe("commands")
    pump.close()
    vhost.channel.basic_publish("amq.topic", "commands", b"open")
    vhost.deny(read="amq.topic", write="amq.topic")
    with way.refused("access"):
        way.erase_session("pump")
    pump = owner.connect("pump", persistent=True)
    assert pump.receive().payload == b"open"
    pump.close()
    way.as_user(ADMIN).erase_session("pump")
    assert not owner.connect("pump", persistent=True).session_present


def reserved_queue_name(way: Way, vhost: Vhost) -> None:
    with way.refused("reserved"):
        way.declare_queue("amq.mine")
    way.declare_queue("amq-mine")
    assert vhost.has("queues", "amq-mine") and not vhost.has("queues", "amq.mine")


def reserved_exchange_name(way: Way, vhost: Vhost) -> None:
    with way.refused("reserved"):
        way.declare_exchange("amq.mine")
    way.declare_exchange("amq-mine")
    assert vhost.has("exchanges", "amq-mine") and not vhost.has("exchanges", "amq.mine")


def built_in_exists(way: Way, vhost: Vhost) -> None:
    """The first user of a built-in exchange needs no permission to declare it."""
    vhost.deny(configure="amq.topic")
    take = way.subscribe("news")
    way.publish(Message("news"))
    assert take() == b"job"


def built_in_delete(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="news")
    vhost.channel.exchange_declare("events")
    with way.refused("reserved"):
        way.delete_exchange("amq.topic")
    way.delete_exchange("events")
    assert vhost.keys("jobs") == ["news"] and not vhost.has("exchanges", "events")


def built_in_retype(way: Way, vhost: Vhost) -> None:
    with way.refused("kind"):
        way.declare_exchange("amq.topic", "fanout")
    way.declare_exchange("amq.topic", "topic")
    assert vhost.broker.api("GET", f"exchanges/{vhost.name}/amq.topic")["type"] == "topic"


def internal_exchange(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs")
    for name in ("inner", "outer"):
        vhost.channel.exchange_declare(name, "fanout", internal=name == "inner")
        vhost.channel.queue_bind("jobs", name)
    with way.refused("internal"):
        way.publish(Message(exchange="inner"))
    way.publish(Message(exchange="outer"))
    assert vhost.ready("jobs") == 1


def user_id(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    if way.removes_foreign_user_id:
        way.publish(Message(user_id=ADMIN))
        assert vhost.next_user_id("jobs") is None
    else:
        with way.refused("user-id"):
            way.publish(Message(user_id=ADMIN))
    way.publish(Message(user_id=USER))
    assert vhost.ready("jobs") == 1
    assert vhost.next_user_id("jobs") == USER


def impersonator(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    way.as_user(IMPERSONATOR).publish(Message(user_id=ADMIN))
    assert vhost.next_user_id("jobs") == ADMIN


def _add_owned_and_shared(vhost: Vhost) -> None:
    vhost.add_queue("owned", messages=1, owned=True)
    vhost.add_queue("shared", messages=1, key="old")
