"""The scenarios that run on `bellwether dev`: `amqp`, `features` and `keys`."""

import datetime
import decimal
import struct
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from harness import Cluster, Http, eventually
from harness.releases.amqp import Channel, port_of
from harness.stream_client import Key, StreamClient, string

CLERK = ("clerk", "a long password")
ALL_RIGHTS = {"configure": ".*", "write": ".*", "read": ".*"}
NINE_YEARS_MS = 9 * 365 * 86_400_000
SHOP_QUEUES: dict[str, dict[str, Any]] = {
    "plain": {},
    "urgent": {"x-max-priority": 200},
    "graves": {"x-queue-type": "quorum"},
    "work": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "graves"},
    "capped": {
        "x-max-length": 50,
        "x-overflow": "reject-publish",
        "x-single-active-consumer": True,
    },
}
# The descriptor of an AMQP 1.0 data section, and the type of a short binary.
DATA_SECTION = b"\x00\x53\x75\xa0"


class Dev:
    """A cluster on the scenario's data, with every queue on all three brokers."""

    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        cluster = cleanup.enter_context(closing(Cluster(data=directory / "data")))
        self._cleanup = cleanup
        self._broker = cluster.broker(1)
        self.export = str(directory / "export.jsonl")
        self.cli = cluster.cli
        self.http = self._broker.http
        eventually("every queue has a leader and a full ISR", self._is_replicated)

    def channel(self, *login_and_vhost: Any) -> Channel:
        return Channel(self._cleanup, port_of(self._broker.amqp_url), *login_and_vhost)

    def stream_client(self) -> StreamClient:
        address = urlsplit(self._broker.stream_url)
        client = StreamClient(f"{address.hostname}:{address.port}")
        self._cleanup.callback(client.close)
        client.log_in("guest", "guest", "/")
        return client

    def _is_replicated(self) -> bool:
        queues = self.http.get("/api/queues").json
        return all(it.get("leader") and len(it.get("online", [])) == 3 for it in queues)


def put(http: Http, path: str, body: Any) -> None:
    response = http.put(f"/api/{path}", body)
    assert response.status < 300, (path, response.body)


def order_properties(number: int) -> dict[str, Any]:
    when = datetime.datetime(2026, 1, 2, tzinfo=datetime.UTC)
    headers = {"n": number, "when": when, "price": decimal.Decimal("1.25")}
    return {
        "headers": headers | {"deep": {"list": [1, "two", None]}},
        "priority": number * 6,
        "message_id": str(number),
        "content_type": "text/plain",
        "delivery_mode": 2,
        "timestamp": number,
    }


def fill_amqp(dev: Dev) -> None:
    """A virtual host with its user, queue arguments, message properties and dead letters."""
    put(dev.http, "vhosts/shop", {"description": "a shop"})
    put(dev.http, "users/clerk", {"password": CLERK[1], "tags": "management"})
    put(dev.http, "permissions/shop/clerk", ALL_RIGHTS)
    policy = {"pattern": "^plain", "apply-to": "queues", "definition": {"max-length": 500}}
    put(dev.http, "policies/shop/short", policy)
    channel = dev.channel(CLERK, "shop")
    channel.pika.exchange_declare("events", "topic", durable=True)
    for queue, arguments in SHOP_QUEUES.items():
        channel.declare(queue, arguments)
        if queue != "graves":
            channel.pika.queue_bind(queue, "events", "order.#")
    for number in range(30):
        body = f"body {number}" * number
        channel.publish(f"order.{number % 7}", body, "events", **order_properties(number))
    for number in range(10):
        tag = channel.pika.basic_get("work")[0].delivery_tag
        if number % 2:
            channel.pika.basic_ack(tag)
        else:
            channel.pika.basic_reject(tag, requeue=False)

    def dead_letters() -> int:
        return int(channel.pika.queue_declare("graves", passive=True).method.message_count)

    eventually("the dead letters arrive", lambda: dead_letters() == 5)


def fill_features(dev: Dev) -> None:
    """A stream with a cursor, scheduled messages, groups, hash routing and topic permissions."""
    put(dev.http, "users/clerk", {"password": CLERK[1], "tags": ""})
    put(dev.http, "permissions/%2F/clerk", ALL_RIGHTS)
    topics = {"exchange": "amq.topic", "write": "^eu", "read": ".*"}
    put(dev.http, "topic-permissions/%2F/clerk", topics)
    channel = dev.channel()
    channel.declare("events", {"x-queue-type": "stream"})
    channel.declare("grouped", {"x-group-by": "header:customer"})
    delayed = {"x-delayed-type": "fanout"}
    channel.pika.exchange_declare("later", "x-delayed-message", durable=True, arguments=delayed)
    channel.pika.exchange_declare("hash", "x-consistent-hash", durable=True)
    for queue, exchange in ("reminders", "later"), ("left", "hash"), ("right", "hash"):
        channel.declare(queue)
        channel.pika.queue_bind(queue, exchange, "1")
    for number in range(20):
        channel.publish("events", f"event {number}")
        channel.publish("grouped", f"order {number}", headers={"customer": number % 3})
        channel.publish("", f"delayed {number}", "later", headers={"x-delay": NINE_YEARS_MS})
    dev.cli("publish", "--queue=reminders", "--delay=3000d", "scheduled")
    start = {"x-stream-offset": "first", "x-stream-cursor": "billing"}
    channel.consume("events", 20, start, lambda number: number < 7)


def fill_keys(dev: Dev) -> None:
    """Deduplication keys, publishing ids, a stored offset, partitions, a pause and limits."""
    channel = dev.channel()
    keys = {"x-message-deduplication": True, "x-cache-ttl": NINE_YEARS_MS}
    channel.declare("by-header", keys)
    channel.declare("by-id", keys | {"x-deduplicate-by": "message-id"})
    channel.declare("ledger", {"x-queue-type": "stream"})
    publish_with_keys(channel, 10)
    channel.consume("by-header", 10)
    client = dev.stream_client()
    publish_with_ids(client, 10)
    client.store_offset("audit", "ledger", 6)
    assert stored_offset(client) == 6
    dev.cli("stream", "declare", "invoices", "--partitions=3")
    channel.declare("paused")
    channel.declare("again")
    publish_invoices(dev, "first")
    for number in range(9):
        channel.publish("paused", f"order {number}", headers={"region": f"r{number % 2}"})
    dev.cli("queue", "export", "paused", dev.export, "--header=region=r1")
    dev.cli("queue", "pause", "paused")
    dev.cli("limit", "set", "max-queues", "500")
    dev.cli("operator-policy", "set", "cap", "again", "--max-length=100000")


def publish_with_keys(channel: Channel, count: int) -> None:
    for number in range(count):
        key = {"x-deduplication-header": f"k{number}"}
        channel.publish("by-header", f"bill {number}", headers=key)
        channel.publish("by-id", f"job {number}", message_id=f"m{number}")


def publish_with_ids(client: StreamClient, count: int) -> None:
    client.declare_publisher(0, "ledger", "till")
    for number in range(1, count + 1):
        body = b"entry %d" % number
        client.publish(0, DATA_SECTION + bytes([len(body)]) + body, number)


def stored_offset(client: StreamClient) -> int:
    answer = client.call(Key.QUERY_OFFSET, string("audit") + string("ledger"))
    return int(struct.unpack(">Q", answer)[0])


def publish_invoices(dev: Dev, word: str) -> None:
    for number in range(9):
        dev.cli("publish", "--stream=invoices", f"--key=customer {number}", f"{word} {number}")
