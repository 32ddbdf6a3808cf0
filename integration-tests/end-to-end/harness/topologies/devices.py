"""MQTT and STOMP clients. The usual rules judge the publishers and the queue consumer."""

import itertools
import time
from contextlib import closing, suppress
from dataclasses import replace
from random import Random

from harness.mqtt_client import MqttClient
from harness.stomp_client import StompClient, StompError

from .clients import POLL_SECONDS, Run
from .consumer import DEPARTURES_MAX
from .generate import HEADERS, draw_message
from .history import Delivery, Session, Settle
from .model import TOPIC_EXCHANGE, Message, Queue

MESSAGES_PER_PUBLISHER = 20
SETTLES: list[Settle] = ["ack", "ack", "ack", "requeue", "reject", "reject"]


def publish_mqtt(run: Run, name: str, random: Random) -> None:
    """Each connection has a new session, because Paho starts its packet ids at 1 again."""
    unsent = draw_messages(run, name, random)
    while unsent:
        with (
            run.broker(random) as broker,
            closing(connect_mqtt(run, broker.mqtt_url, f"{name}-{len(unsent)}")) as client,
        ):
            while unsent:
                message = replace(unsent.pop(), exchange=TOPIC_EXCHANGE, priority=0, ttl_ms=None)
                # Paho overlooks a refusal in a PUBREC.
                may_refuse = run.history.has_byte_limit or run.topology.may_refuse(message)
                qos = 1 if may_refuse else random.choice([1, 2])
                record, topic = run.record(message), message.key.replace(".", "/")
                is_accepted = client.publish(topic, message.id, qos, headers=message.headers)
                record.outcome = "confirmed" if is_accepted else "nacked"


def publish_stomp(run: Run, name: str, random: Random) -> None:
    """A refusal is an ERROR frame, which ends the connection."""
    unsent = draw_messages(run, name, random)
    while unsent:
        with (
            run.broker(random) as broker,
            closing(connect_stomp(run, broker.stomp_url)) as client,
        ):
            while unsent:
                record = run.record(unsent.pop())
                try:
                    client.call("SEND", stomp_headers(record.message), record.message.id.encode())
                    record.outcome = "confirmed"
                except StompError:
                    record.outcome = "nacked"
                    break


def consume_stomp(queue: Queue, run: Run, name: str, random: Random) -> None:
    """Serves a queue of the first layer, whose messages need no `x-death` to show their path."""
    headers = {"destination": f"/amq/queue/{queue.consumed_name}", "id": name}
    headers |= {"ack": "client-individual", "prefetch-count": str(random.choice([1, 4, 16]))}
    for number in itertools.takewhile(lambda _: not run.stop.is_set(), itertools.count()):
        session = Session(f"{name}.{number}", time.monotonic())
        with (
            run.broker(random) as broker,
            closing(connect_stomp(run, broker.stomp_url)) as client,
        ):
            client.call("SUBSCRIBE", headers)
            settles_left = random.randint(2, 20)
            while not run.stop.is_set() and (settles_left > 0 or number >= DEPARTURES_MAX):
                with suppress(TimeoutError):
                    settle_one(run, client, queue, session, random.choice(SETTLES))
                    settles_left -= 1
            if run.stop.is_set() or random.random() < 0.5:
                client.call("DISCONNECT", {})
                session.end = "closed"
            else:
                session.end = "crashed"
        session.end = session.end or "killed"


def create_mqtt_session(run: Run, name: str, random: Random) -> None:
    """Subscribes before the first publish, and leaves."""
    word = random.choice(["order", "mail"])
    with closing(connect_mqtt(run, run.cluster.broker(1).mqtt_url, name)) as client:
        client.subscribe(f"{word}/+")
    run.history.session_prefix = f"{word}."


def resume_mqtt_session(run: Run, name: str, random: Random) -> None:
    """Moves from broker to broker, and never subscribes again."""
    while not run.stop.is_set():
        with (
            run.broker(random) as broker,
            closing(connect_mqtt(run, broker.mqtt_url, name)) as client,
        ):
            try:
                for _ in range(random.randint(5, 20)):
                    client.poll(POLL_SECONDS)
            finally:
                run.history.session_messages += [it.payload.decode() for it in client.messages]
            if not client.session_present:
                raise AssertionError(f"broker {broker.id} does not have the MQTT session")


def connect_mqtt(run: Run, url: str, client_id: str) -> MqttClient:
    return MqttClient(url, client_id, persistent=True, login=(f"{run.vhost}:guest", "guest"))


def connect_stomp(run: Run, url: str) -> StompClient:
    """A broker refuses logins until it has loaded its metadata. Only a kill excuses that."""
    try:
        return StompClient(url, vhost=run.vhost)
    except StompError as error:
        if str(error).startswith("CONNECTION_FORCED"):
            raise ConnectionError(error) from error
        raise


def draw_messages(run: Run, name: str, random: Random) -> list[Message]:
    """The last message comes first. Both protocols have only text headers."""
    numbers = reversed(range(MESSAGES_PER_PUBLISHER))
    drawn = (draw_message(random, run.topology, name, number) for number in numbers)
    return [replace(it, headers={key: it.headers[key] for key in HEADERS}) for it in drawn]


def stomp_headers(message: Message) -> dict[str, str]:
    headers = {"destination": f"/exchange/{message.exchange}/{message.key}", **message.headers}
    headers |= {"persistent": "true", "priority": str(message.priority)}
    return headers if message.ttl_ms is None else headers | {"expiration": str(message.ttl_ms)}


def settle_one(run: Run, client: StompClient, queue: Queue, session: Session, how: Settle) -> None:
    frame = client.receive(POLL_SECONDS)
    delivery = Delivery(frame.body.decode(), (queue.name,), (), session, time.monotonic())
    delivery.is_redelivered = frame.headers["redelivered"] == "true"
    delivery.settle, delivery.released_at = how, time.monotonic()
    run.history.deliveries.append(delivery)
    if how == "ack":
        client.send("ACK", {"id": frame.headers["ack"]})
    else:
        client.send("NACK", {"id": frame.headers["ack"], "requeue": str(how == "requeue").lower()})
