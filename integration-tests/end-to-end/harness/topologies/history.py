"""What the clients did and saw. Times are seconds on the monotonic clock."""

import math
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field
from typing import Literal, TypeVar

from .model import Message

K = TypeVar("K", bound=Hashable)
Settle = Literal["ack", "requeue", "reject"]
# The queues that dead-lettered a message in turn, and then the queue that it is in.
Path = tuple[str, ...]


@dataclass
class Publish:
    message: Message
    at: float
    # A nack leaves open whether other target queues stored the message.
    outcome: Literal["confirmed", "nacked", "unknown"] = "unknown"


@dataclass(eq=False)
class Session:
    """One connection of a consumer. It ends as `killed` if its broker was."""

    name: str
    began: float
    end: Literal["closed", "crashed", "killed"] | None = None


@dataclass
class Delivery:
    id: str
    path: Path
    # The reason for each dead-lettering on the path.
    reasons: tuple[str, ...]
    session: Session
    at: float
    is_redelivered: bool = False
    stream_offset: int | None = None
    settle: Settle | None = None
    # Just before the client settled the message or ended its session.
    released_at: float = math.inf

    @property
    def queue(self) -> str:
        return self.path[-1]

    def __str__(self) -> str:
        return f"{self.id} in {'>'.join(self.path)} (to {self.session.name})"


@dataclass
class History:
    """Client threads only add to the collections, so a reader copies them and needs no lock."""

    publishes: dict[str, Publish] = field(default_factory=dict)
    deliveries: list[Delivery] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    has_byte_limit: bool = False
    killed_broker: int | None = None
    restarted_at: float = math.inf
    # The start of the routing keys that a persistent MQTT session subscribes to, and what it got.
    session_prefix: str | None = None
    session_messages: list[str] = field(default_factory=list)

    def progressed_at(self) -> float:
        """The time of the last publish or first delivery. Repeats could go on forever."""
        firsts = {(it.id, it.path): it.at for it in self.deliveries[::-1]}
        publishes = list(self.publishes.values())
        return max([*firsts.values(), *(it.at for it in publishes)], default=0)

    def is_final(self, delivery: Delivery) -> bool:
        """Whether an ack or reject took effect. AMQP confirms none, so a crash may lose it."""
        session = delivery.session
        is_undisturbed = self.killed_broker is None or session.began > self.restarted_at
        return delivery.settle in ("ack", "reject") and session.end == "closed" and is_undisturbed


def grouped(
    deliveries: Iterable[Delivery], key: Callable[[Delivery], K]
) -> defaultdict[K, list[Delivery]]:
    """Each group is in order of arrival."""
    groups = defaultdict(list)
    for delivery in sorted(deliveries, key=lambda it: it.at):
        groups[key(delivery)].append(delivery)
    return groups
