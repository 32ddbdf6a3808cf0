"""The rules for a finished history. To add one, add a function to `RULES`."""

from collections.abc import Hashable, Iterator
from itertools import pairwise

from .accounts import Accounts
from .history import Delivery, History, grouped
from .model import TOPIC_EXCHANGE, Message, Topology

# Brokers count in whole milliseconds, both when they accept a message and when it is due.
ROUNDING_MS = 2


def misrouted(topology: Topology, history: History) -> Iterator[str]:
    return Accounts(topology, history).misrouted()


def wrongly_dead_lettered(topology: Topology, history: History) -> Iterator[str]:
    return Accounts(topology, history).wrongly_dead_lettered()


def refused(topology: Topology, history: History) -> Iterator[str]:
    """Without a fault, only a length limit or `max-bytes` refuses a publish."""
    for publish in history.publishes.values():
        is_excused = history.killed_broker is not None or topology.may_refuse(publish.message)
        if publish.outcome == "nacked" and not is_excused and not history.has_byte_limit:
            yield str(publish.message)


def duplicated(topology: Topology, history: History) -> Iterator[str]:
    """A queue stores a copy once (G7): a repeat is marked, or has the same stream offset."""
    for copies in grouped(history.deliveries, lambda it: (it.id, it.path)).values():
        if topology.queues[copies[0].queue].is_stream:
            stored = len({it.stream_offset for it in copies})
        else:
            stored = sum(not it.is_redelivered for it in copies)
        if stored > 1:
            yield f"{copies[-1]} arrived {stored} times as new"


def resurrected(_: Topology, history: History) -> Iterator[str]:
    """A settled message does not return (G3, G17)."""
    for copies in grouped(timely(history), lambda it: (it.id, it.path)).values():
        for earlier, later in pairwise(copies):
            if history.is_final(earlier):
                yield f"{later} after the {earlier.settle} of {earlier.session.name}"


def early(topology: Topology, history: History) -> Iterator[str]:
    """No message arrives before it is due (G15). A stream stores a scheduled one at once."""
    for delivery in history.deliveries:
        publish = history.publishes[delivery.id]
        delay_ms = topology.exchange_delay_ms(publish.message)
        if not topology.queues[delivery.path[0]].is_stream:
            delay_ms += publish.message.scheduled_ms
        took_ms = (delivery.at - publish.at) * 1000
        if took_ms + ROUNDING_MS < delay_ms:
            yield f"{delivery} after {took_ms:.0f} of {delay_ms} ms"


def held_twice(topology: Topology, history: History) -> Iterator[str]:
    """One consumer at a time holds a copy, a group, a cursor or the active role (G6, G14, G17)."""

    def unit(delivery: Delivery) -> Hashable:
        if topology.queues[delivery.queue].has_one_active_consumer:
            return delivery.queue
        return group_of(topology, history, delivery) or (delivery.id, delivery.path)

    for deliveries in grouped(timely(history), unit).values():
        held = deliveries[0]
        may_hold_many = topology.queues[held.queue].has_one_active_consumer
        for delivery in deliveries[1:]:
            is_holder = may_hold_many and delivery.session is held.session
            if delivery.at < held.released_at and not is_holder:
                yield f"{delivery} while {held} was held"
            held = max(held, delivery, key=lambda it: it.released_at)


def out_of_order(topology: Topology, history: History) -> Iterator[str]:
    """Order holds in a group (G14), for a single active consumer (G5) and a reader (G16)."""
    seen = set()
    latest: dict[Hashable, int] = {}
    for delivery in sorted(timely(history), key=lambda it: it.at):
        queue, message = topology.queues[delivery.queue], history.publishes[delivery.id].message
        scope = group_of(topology, history, delivery)
        # A message that this session requeued returns behind those that were on their way.
        arrival = (delivery.session, delivery.id, delivery.path)
        if queue.has_one_active_consumer and arrival not in seen:
            scope = delivery.session
        seen.add(arrival)
        if scope and is_stored_in_order(topology, history, delivery):
            lane = (scope, delivery.path, delivery.reasons, message.publisher, message.priority)
            if message.number < latest.get(lane, 0):
                yield f"{delivery} after #{latest[lane]}"
            latest[lane] = message.number


def stream_rewound(_: Topology, history: History) -> Iterator[str]:
    """A reader's offsets ascend (G16)."""
    for deliveries in grouped(history.deliveries, lambda it: it.session).values():
        offsets = [it.stream_offset for it in deliveries if it.stream_offset is not None]
        if offsets != sorted(set(offsets)):
            yield f"{deliveries[0].session.name} read {offsets}"


def session_misrouted(_: Topology, history: History) -> Iterator[str]:
    """The MQTT session receives only what matches its filter."""
    for message in (history.publishes[it].message for it in history.session_messages):
        if not matches_session(history, message):
            yield str(message)


RULES = (
    misrouted,
    wrongly_dead_lettered,
    refused,
    duplicated,
    resurrected,
    early,
    held_twice,
    out_of_order,
    stream_rewound,
    session_misrouted,
)


def violations(topology: Topology, history: History) -> dict[str, list[str]]:
    """What each broken rule found, by the rule's name."""
    return {rule.__name__: found for rule in RULES if (found := list(rule(topology, history)))}


def missing_in_session(history: History) -> list[str]:
    """The confirmed messages without a TTL that the MQTT session has yet to receive (G1)."""
    confirmed = (it.message for it in list(history.publishes.values()) if it.outcome == "confirmed")
    owed = {it.id for it in confirmed if matches_session(history, it) and it.ttl_ms is None}
    return sorted(owed - set(history.session_messages))


def matches_session(history: History, message: Message) -> bool:
    prefix = history.session_prefix
    is_match = prefix is not None and message.key.startswith(prefix)
    return is_match and message.exchange == TOPIC_EXCHANGE


def timely(history: History) -> list[Delivery]:
    """Leaves out a killed broker's clients, which may read a message after they have lost it."""
    return [it for it in history.deliveries if it.session.end != "killed"]


def group_of(topology: Topology, history: History, delivery: Delivery) -> Hashable:
    group_by = topology.queues[delivery.queue].options.get("group-by")
    headers = history.publishes[delivery.id].message.headers
    return (delivery.queue, headers[group_by.removeprefix("header:")]) if group_by else None


def is_stored_in_order(topology: Topology, history: History, delivery: Delivery) -> bool:
    """Whether no delay, own TTL or consumer can have reordered the message on its path."""
    publish, died_in = history.publishes[delivery.id], delivery.path[:-1]
    message = publish.message
    if publish.outcome != "confirmed" or message.scheduled_ms:
        return False
    if not died_in:
        return not topology.exchange_delay_ms(message)
    has_timer = "x-delay" in message.headers or message.ttl_ms is not None
    return not has_timer and not any(topology.queues[name].consumers for name in died_in)
