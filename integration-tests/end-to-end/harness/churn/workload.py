"""One round of churn: it creates, uses and deletes every kind of object under new names."""

from contextlib import ExitStack, closing
from typing import Any

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]
import proton  # type: ignore[import-not-found, unused-ignore]

from harness import TIMEOUT_SECONDS, Http, eventually, segment
from harness.amqp10_client import Amqp10Client
from harness.churn.cluster import ALL_RIGHTS, PASSWORD, Cluster
from harness.mqtt_client import MqttClient
from harness.rules.broker import native
from harness.stomp_client import StompClient
from harness.stream_client import StreamClient

BODY = bytes(4096)
HOUR_MS = 3_600_000
QUEUES: dict[str, dict[str, Any]] = {
    "plain": {},
    "quorum": {"x-queue-type": "quorum", "x-delivery-limit": 5},
    "priority": {"x-max-priority": 5},
    "limited": {"x-max-length-bytes": 3 * len(BODY), "x-message-ttl": HOUR_MS},
    "single": {"x-single-active-consumer": True, "x-expires": HOUR_MS},
    "grouped": {"x-group-by": "routing-key"},
}
EXCHANGES: dict[str, dict[str, Any]] = {
    "direct": {},
    "fanout": {},
    "topic": {},
    "headers": {},
    "x-consistent-hash": {},
    "x-delayed-message": {"x-delayed-type": "direct"},
}


class Round:
    def __init__(self, cluster: Cluster, user: str, vhost: str, broker: int, tag: str = "") -> None:
        """The names of all other objects begin with `user` and `tag`."""
        self._cluster = cluster
        self._user = user
        self._name = user + tag
        self._vhost = vhost
        self._host = segment(vhost)
        self._ports = cluster.brokers[broker]
        self._login = (user, PASSWORD)
        self._http = Http(f"http://{self._ports['http']}", self._login)
        self._paths: list[str] = []

    def run(self) -> None:
        """Deletes the objects of `/` one by one, and those of a tenant with its virtual host."""
        is_tenant = self._vhost != "/"
        if is_tenant:
            self._put(f"vhosts/{self._host}", {})
        self._put(f"users/{self._user}", {"password": PASSWORD, "tags": "management"})
        self._permit()
        self._limit()
        url = f"amqp://{self._user}:{PASSWORD}@{self._ports['amqp']}/{self._host}?heartbeat=0"
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            self._use_queues(channel)
            self._use_exchanges(channel)
            self._use_dead_letters(channel)
            self._use_temporary_queues(channel)
            self._use_stream(channel)
            self._use_links(channel)
            self._use_other_protocols(self._queue(channel, "shared"))
        self._use_topics()
        for path in self._paths[:2] if is_tenant else reversed(self._paths):
            self._cluster.api("DELETE", path)

    def _permit(self) -> None:
        topics = {"exchange": "amq.topic", "write": ".*", "read": ".*"}
        place = f"{self._host}/{self._user}"
        self._put(f"topic-permissions/{place}", topics)
        self._put(f"permissions/{place}", ALL_RIGHTS)
        listing = f"/api/queues/{self._host}"
        eventually("the user has access", lambda: self._http.get(listing).status == 200)

    def _limit(self) -> None:
        self._put(f"vhost-limits/{self._host}/max-queues", {"value": 100})
        self._put(f"user-limits/{self._user}/max-connections", {"value": 100})
        policy = {"pattern": "quorum$", "apply-to": "queues", "definition": {"max-length": 100}}
        self._put(f"operator-policies/{self._host}/{self._name}", policy)

    def _use_queues(self, channel: Any) -> None:
        policy = {"pattern": "plain$", "definition": {"max-length": 100}}
        self._put(f"policies/{self._host}/{self._name}", policy)
        for kind, arguments in QUEUES.items():
            queue = self._queue(channel, kind, arguments)
            for priority in range(4):
                channel.basic_publish("", queue, BODY, pika.BasicProperties(priority=priority))
            take(channel, queue)

    def _use_exchanges(self, channel: Any) -> None:
        queue = self._queue(channel, "bound")
        front = self._exchange(channel, "front", "fanout", {})
        for kind, arguments in EXCHANGES.items():
            exchange = self._exchange(channel, kind, kind, arguments)
            channel.queue_bind(queue, exchange, "1")
            channel.basic_publish(exchange, "1", BODY)
            take(channel, queue)
            channel.exchange_bind(front, exchange, "1")
        later = pika.BasicProperties(headers={"x-delay": HOUR_MS})
        delayed = f"{self._name}.x-delayed-message"
        channel.basic_publish(delayed, "1", BODY, later)
        # The delay queue outlasts its exchange while it has messages.
        self._paths.insert(-1, f"queues/{self._host}/amq.bellwether.delayed.{delayed}")

    def _use_dead_letters(self, channel: Any) -> None:
        target = self._queue(channel, "dead")
        route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
        source = self._queue(channel, "delay", {"x-message-ttl": 1, **route})
        channel.basic_publish("", source, BODY)
        take(channel, target)

    def _use_temporary_queues(self, channel: Any) -> None:
        for flag in ("exclusive", "auto_delete"):
            queue = channel.queue_declare("", **{flag: True}).method.queue
            channel.queue_bind(queue, f"{self._name}.direct", flag)
            channel.basic_publish(f"{self._name}.direct", flag, BODY)
            take(channel, queue)
        channel.basic_consume("amq.rabbitmq.reply-to", lambda *_: None, auto_ack=True)

    def _use_stream(self, channel: Any) -> None:
        stream = self._queue(channel, "stream", {"x-queue-type": "stream"})
        channel.basic_publish("", stream, BODY)
        take(channel, stream, {"x-stream-offset": "first"})
        take(channel, stream, {"x-stream-offset": "first", "x-stream-cursor": self._name})
        with closing(StreamClient(self._ports["rabbitmq-stream"])) as client:
            client.log_in(*self._login, self._vhost)
            client.store_offset(f"{self._name}-reader", stream, 0)
            client.declare_publisher(1, stream, self._name)
            client.publish(1, proton.Message(BODY).encode())

    def _use_links(self, channel: Any) -> None:
        source, middle, end = (self._queue(channel, it) for it in ("source", "middle", "end"))
        uri = f"amqp:///{self._host}"
        place = f"{self._host}/{self._name}"
        shovel = {"src-uri": uri, "src-queue": source, "dest-uri": uri, "dest-queue": middle}
        self._put(f"parameters/shovel/{place}", {"value": shovel})
        upstream = {"uri": uri, "queue": middle}
        self._put(f"parameters/federation-upstream/{place}", {"value": upstream})
        policy = {"pattern": "end$", "definition": {"federation-upstream": self._name}}
        self._put(f"policies/{place}-federation", policy)
        channel.basic_publish("", source, BODY)
        take(channel, end)

    def _use_other_protocols(self, queue: str) -> None:
        login = {"virtual_host": self._vhost, "user": self._user, "password": PASSWORD}
        with native.Connection(self._ports["clients"], timeout=TIMEOUT_SECONDS, **login) as client:
            producer = client.attach_producer()
            client.pump(lambda: client.credit[producer][0] >= 1)
            client.publish(producer, 1, "", queue, [({}, BODY)])
            client.confirm(producer, 1, 1)
        url = f"amqp://{self._ports['amqp']}"
        with closing(Amqp10Client(url, self._vhost, self._login)) as amqp10:
            amqp10.send(proton.Message(BODY, address=f"/queues/{queue}"))
            amqp10.receive(amqp10.receiver(f"/queues/{queue}", 1))

    def _use_topics(self) -> None:
        url = f"mqtt://{self._ports['mqtt']}"
        login = (f"{self._vhost}:{self._user}", PASSWORD)
        with ExitStack() as clients:
            browser = StompClient(f"stomp://{self._ports['stomp']}", self._login, self._vhost)
            clients.callback(browser.close)
            browser.subscribe("/topic/news")
            with closing(MqttClient(url, "sleeper", True, login)) as sleeper:
                sleeper.subscribe("news")
            device = MqttClient(url, "device", login=login, will="gone")
            clients.callback(device.close)
            device.subscribe("$share/workers/news")
            assert device.publish("news", BODY, retain=True)
            assert (device.receive().payload, browser.receive().body) == (BODY, BODY)
        self._paths.append(f"queues/{self._host}/amq.bellwether.topics")

    def _queue(self, channel: Any, kind: str, arguments: Any = None) -> str:
        name = f"{self._name}.{kind}"
        channel.queue_declare(name, durable=True, arguments=arguments)
        self._paths.append(f"queues/{self._host}/{name}")
        return name

    def _exchange(self, channel: Any, suffix: str, kind: str, arguments: Any) -> str:
        name = f"{self._name}.{suffix}"
        channel.exchange_declare(name, kind, durable=True, arguments=arguments)
        self._paths.append(f"exchanges/{self._host}/{name}")
        return name

    def _put(self, path: str, body: Any) -> None:
        self._cluster.api("PUT", path, body)
        self._paths.append(path)


def take(channel: Any, queue: str, arguments: Any = None) -> None:
    """Consumes and acknowledges one message."""
    channel.basic_qos(prefetch_count=2)
    deliveries = channel.consume(queue, arguments=arguments, inactivity_timeout=TIMEOUT_SECONDS)
    method, _, body = next(deliveries)
    assert body == BODY, f"{queue} delivered {body!r}"
    channel.basic_ack(method.delivery_tag)
    channel.cancel()
