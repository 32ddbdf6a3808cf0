"""Draws topologies and messages. To add a queue feature, add a function to `FEATURES`."""

from collections.abc import Callable
from random import Random
from typing import Any

from .model import EXCHANGE_TYPES, TOPIC_EXCHANGE, Binding, Exchange, Message, Queue, Topology

LAYERS = 3
KEYS = ("order.eu", "order.us", "mail.eu")
PATTERNS = ("#", "order.*", "*.eu", "#.us", "mail.eu.#")
HEADERS = {"colour": ("red", "blue"), "customer": ("ann", "bob", "eve")}
POLICY_KEYS = (
    "message-ttl",
    "max-length",
    "max-length-bytes",
    "overflow",
    "dead-letter-exchange",
    "dead-letter-routing-key",
)
# A limit that no run reaches.
AMPLE = 10**9


def ordering(random: Random, queue: Queue) -> None:
    """These options exclude each other."""
    choices: list[dict[str, Any]] = [
        {"single-active-consumer": True},
        {"single-active-consumer": True, "max-priority": 2},
        {"group-by": "header:customer"},
        {"max-priority": 2},
    ]
    queue.options |= random.choice(choices)


def delayed_retry(random: Random, queue: Queue) -> None:
    if not queue.has_one_active_consumer:
        queue.options |= {"delayed-retry-type": "all", "delayed-retry-min": random.randint(5, 50)}


def ttl(random: Random, queue: Queue) -> None:
    if "dead-letter-exchange" in queue.options:
        queue.options["message-ttl"] = random.choice([0, 20, 200])


def delivery_limit(random: Random, queue: Queue) -> None:
    if "dead-letter-exchange" in queue.options:
        queue.options["delivery-limit"] = random.randint(1, 2)


def length_limit(random: Random, queue: Queue) -> None:
    overflows = ["reject-publish"]
    if "dead-letter-exchange" in queue.options:
        overflows += ["drop-head", "reject-publish-dlx"]
    queue.options |= random.choice([{"max-length": 4}, {"max-length-bytes": 100}])
    queue.options["overflow"] = random.choice(overflows)


def blocked(random: Random, queue: Queue) -> None:
    queue.options |= {"max-length": random.randint(2, 8), "overflow": "reject-publish"}
    queue.is_neglected = True


def pass_through(random: Random, queue: Queue) -> None:
    """The queue has no consumer, and must dead-letter every message."""
    if "dead-letter-exchange" in queue.options:
        choices: list[dict[str, Any]] = [
            {"message-ttl": random.choice([0, 50])},
            {"max-length": 0, "overflow": random.choice(["drop-head", "reject-publish-dlx"])},
        ]
        queue.options |= random.choice(choices)
        queue.consumers, queue.is_neglected = 0, False


# Each feature of a work queue, with its probability. Later ones override earlier ones.
FEATURES: list[tuple[float, Callable[[Random, Queue], None]]] = [
    (0.7, ordering),
    (0.2, delayed_retry),
    (0.2, ttl),
    (0.2, delivery_limit),
    (0.25, length_limit),
    (0.2, blocked),
    (0.35, pass_through),
]


def draw_topology(random: Random) -> Topology:
    """Layers of exchanges and queues. Each layer receives the dead letters of the one before."""
    topology, later_queues = Topology(), list[str]()
    for layer in reversed(range(LAYERS)):
        names = [f"q{layer}{letter}" for letter in "abcd"[: random.randint(3, 4)]]
        queues = {name: draw_queue(random, name, topology.entries, later_queues) for name in names}
        for queue in queues.values():
            queue.layer = layer
        inner = draw_exchange(random, f"x{layer}-inner", names)
        entries = [draw_exchange(random, f"x{layer}{it}", [*names, inner.name]) for it in "ab"]
        for entry in entries:
            entry.is_delayed = random.random() < (0.2 if layer else 0.5)
            entry.alternate = inner.name if random.random() < 0.6 else None
        topology.queues = queues | topology.queues
        topology.exchanges |= {exchange.name: exchange for exchange in [inner, *entries]}
        topology.entries, later_queues = [entry.name for entry in entries], names
    return topology


def draw_links(random: Random, topology: Topology) -> None:
    """A twin with `reject-publish-dlx` would make a dead letter of every attempt.

    A shovel republishes, so a death in the twin starts a new `x-death` history. The rules read a
    message's path from that history, so no linked queue both receives and sends dead letters.
    """
    for queue in topology.queues.values():
        is_suitable = queue.consumers > 0 and queue.options.get("overflow") != "reject-publish-dlx"
        keeps_path = queue.layer == 0 or "dead-letter-exchange" not in queue.options
        queue.is_linked = is_suitable and random.random() < 0.3 and keeps_path


def draw_topic_exchange(random: Random, topology: Topology) -> None:
    """Makes MQTT's exchange one more entry to the first layer."""
    destinations = [*(it.name for it in topology.queues.values() if it.layer == 0), "x0-inner"]
    bindings = [Binding(it, random.choice(PATTERNS)) for it in random.sample(destinations, 3)]
    topology.exchanges[TOPIC_EXCHANGE] = Exchange(TOPIC_EXCHANGE, "topic", bindings=bindings)
    topology.entries.append(TOPIC_EXCHANGE)


def draw_message(random: Random, topology: Topology, publisher: str, number: int) -> Message:
    headers: dict[str, Any] = {name: random.choice(values) for name, values in HEADERS.items()}
    if random.random() < 0.4:
        headers["x-delay"] = random.choice([1, 50, 400])
    exchange, key = random.choice(topology.entries), random.choice(KEYS)
    ttl_ms = random.choice([0, 30]) if random.random() < 0.1 else None
    return Message(publisher, number, exchange, key, headers, random.choice([0, 0, 0, 2]), ttl_ms)


def draw_queue(random: Random, name: str, exchanges: list[str], queues: list[str]) -> Queue:
    """Its dead letters may go to one of `exchanges` or `queues`."""
    kind = random.choices(["classic", "quorum", "stream"], [2, 2, 1])[0]
    queue = Queue(name, kind, consumers=random.randint(1, 3))
    if queue.is_stream:
        queue.options["max-length-bytes"] = AMPLE
        queue.is_neglected = random.random() < 0.3
    else:
        if exchanges and random.random() < 0.9:
            exchange = random.choice([*exchanges, *exchanges, ""])
            queue.options["dead-letter-exchange"] = exchange
            if not exchange or random.random() < 0.3:
                queue.options["dead-letter-routing-key"] = random.choice(
                    KEYS if exchange else queues
                )
        for probability, feature in FEATURES:
            if random.random() < probability:
                feature(random, queue)
    place_options(random, queue)
    return queue


def place_options(random: Random, queue: Queue) -> None:
    """Sets each option by argument or by policy. The other may get a value that must lose."""
    for key, value in queue.options.items():
        # A routing key is no valid argument without its exchange.
        needs_policy = key == "dead-letter-routing-key" and "dead-letter-exchange" in queue.policy
        by_policy = needs_policy or (key in POLICY_KEYS and random.random() < 0.4)
        winner, loser = queue.arguments, queue.policy
        if by_policy:
            winner, loser = loser, winner
        winner[key] = value
        if queue.is_stream:
            queue.arguments.setdefault(key, 500)
        elif key in POLICY_KEYS and isinstance(value, int) and random.random() < 0.3:
            loser[key] = AMPLE


def draw_exchange(random: Random, name: str, destinations: list[str]) -> Exchange:
    exchange = Exchange(name, random.choices(EXCHANGE_TYPES, [2, 3, 3, 2, 1, 1, 1])[0])
    keys = {"topic": PATTERNS, "x-consistent-hash": ("1", "2")}.get(exchange.type, KEYS)
    for destination in random.sample(destinations, random.randint(3, len(destinations))):
        arguments = {}
        if exchange.type == "headers":
            arguments = {header: random.choice(values) for header, values in HEADERS.items()}
            arguments["x-match"] = random.choice(["all", "any", "any"])
        exchange.bindings.append(Binding(destination, random.choice(keys), arguments))
    return exchange
