"""Sizes, limits and the memory alarm."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait

from harness import TIMEOUT_SECONDS, eventually
from harness.rules.broker import ADMIN, LIMITS
from harness.rules.vhost import Vhost
from harness.rules.way import Message, Send, Way

MESSAGE_BYTES_MAX = 4096
# No event shows that a publish will keep waiting, so the test watches it for this long.
WATCH_SECONDS = 0.5


def message_size(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    with vhost.broker.message_bytes_max(MESSAGE_BYTES_MAX):
        with way.refused("size"):
            way.publish(Message(body=b"x" * (MESSAGE_BYTES_MAX + 1)))
        way.publish(Message(body=b"x" * (MESSAGE_BYTES_MAX - 256)))
    assert vhost.ready("jobs") == 1


def prefetch_max(way: Way, vhost: Vhost) -> None:
    surplus = 3
    messages = LIMITS["prefetch-max"] + surplus
    vhost.add_queue("jobs", messages)
    way.hold("jobs", prefetch=messages)
    eventually("the consumer holds its messages", lambda: vhost.ready("jobs") <= surplus)
    # The queue has dispatched all that it can by the time it confirms another message.
    vhost.channel.basic_publish("", "jobs", b"job")
    ready = vhost.ready("jobs")
    assert ready == surplus + 1, ready


def consumers_max(way: Way, vhost: Vhost) -> None:
    limit = LIMITS["consumers-per-connection-max"]
    vhost.add_queue("jobs")
    way.consume("jobs", count=limit)
    with way.refused("count"):
        way.consume("jobs", count=limit + 1)


def producers_max(way: Way, vhost: Vhost) -> None:
    limit = LIMITS["producers-per-connection-max"]
    way.attach_producers(limit)
    with way.refused("count"):
        way.attach_producers(limit + 1)


def queues_max(way: Way, vhost: Vhost) -> None:
    way.declare_queue("within")
    _use_up(vhost, "queues")
    with way.refused("quota"):
        way.declare_queue("beyond")
    assert vhost.has("queues", "within") and not vhost.has("queues", "beyond")


def exchanges_max(way: Way, vhost: Vhost) -> None:
    way.declare_exchange("within")
    _use_up(vhost, "exchanges")
    with way.refused("quota"):
        way.declare_exchange("beyond")
    assert vhost.has("exchanges", "within") and not vhost.has("exchanges", "beyond")


def bindings_max(way: Way, vhost: Vhost) -> None:
    limit = LIMITS["bindings-per-queue-max"]
    vhost.add_queue("jobs", key="0")
    for number in range(1, limit):
        way.bind("jobs", str(number))
    with way.refused("quota"):
        way.bind("jobs", "beyond")
    assert len(vhost.keys("jobs")) == limit


def publish_alarm(way: Way, vhost: Vhost) -> None:
    _waits_during_alarm(way.prepare, vhost)


def transaction_alarm(way: Way, vhost: Vhost) -> None:
    _waits_during_alarm(way.prepare_transaction, vhost)


def settle_during_alarm(way: Way, vhost: Vhost) -> None:
    """The prefetch is 1, so each further message shows that the broker took an ack."""
    bodies = [b"1", b"2", b"3"]
    take = way.subscribe("news")
    for body in bodies:
        vhost.channel.basic_publish("amq.topic", "news", body)
    with vhost.broker.memory_alarm():
        assert [take() for _ in bodies] == bodies


def _use_up(vhost: Vhost, kind: str) -> None:
    http = vhost.broker.http(ADMIN)
    for number in range(LIMITS[f"{kind}-max"]):
        response = http.put(f"/api/{kind}/{vhost.name}/filler-{number}", {})
        if response.status != 201:
            break
    assert f"{kind}-max".encode() in response.body, response


def _waits_during_alarm(prepare: Callable[[Message], Send], vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    send = prepare(Message())
    with ThreadPoolExecutor() as threads:
        with vhost.broker.memory_alarm():
            sending = threads.submit(send)
            wait([sending], WATCH_SECONDS)
            stored = vhost.ready("jobs")
        sending.result(TIMEOUT_SECONDS)
    assert stored == 0, "the message was stored during the alarm"
    assert vhost.ready("jobs") == 1
