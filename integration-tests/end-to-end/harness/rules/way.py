"""A way into the broker: what the adapter of each column provides."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import ClassVar

from harness.rules.broker import USER
from harness.rules.vhost import Vhost

# Publishes a prepared message, and waits for its confirm.
Send = Callable[[], object]
# Waits for a consumer's next message, acks it and returns its body.
Take = Callable[[], bytes]
# A queue's id and epoch.
Basis = tuple[str, int]

NO_OPERATIONS = {
    "it can neither pause a queue nor choose messages": """
        remove_permission pause_permission exclusive_operations"""
}


class Refused(Exception):
    """A refusal that the client library reports as a value."""


@dataclass(frozen=True)
class Message:
    key: str = "news"
    exchange: str = "amq.topic"
    body: bytes = b"job"
    user_id: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict)


class Way:
    """One user's client. Each operation opens its own connection, as a refusal may close it.

    A rule fails if it needs an operation that the adapter lacks, unless `exempt` names the rule.
    """

    # The exceptions that carry the broker's refusals.
    errors: ClassVar[tuple[type[Exception], ...]] = (Refused,)
    # For each cause of a refusal, a pattern for this protocol's error.
    causes: ClassVar[Mapping[str, str]]
    # Each reason why rules do not apply, with the names of those rules.
    exempt: ClassVar[Mapping[str, str]]
    removes_foreign_user_id: ClassVar[bool] = False
    uses_streams: ClassVar[bool] = False
    # What a publisher of the default message needs the write permission on.
    written_object: ClassVar[str] = "amq.topic"
    # What the audit line of a refused publish or subscription names.
    audited_object: ClassVar[str] = "amq.topic"
    publishes_per_message: ClassVar[int] = 1

    def __init__(self, vhost: Vhost, user: str = USER) -> None:
        self.vhost = vhost
        self.broker = vhost.broker
        self.user = user

    def as_user(self, user: str) -> "Way":
        self.vhost.permit(user)
        return type(self)(self.vhost, user)

    @contextmanager
    def refused(self, cause: str) -> Iterator[None]:
        try:
            yield
        except self.errors as error:
            assert re.search(self.causes[cause], str(error)), f"not about {cause}: {error}"
        else:
            raise AssertionError(f"admitted, where a refusal about {cause} was expected")

    def publish(self, message: Message) -> None:
        self.prepare(message)()

    def stay_connected(self) -> None:
        """Opens a connection, with one channel if the protocol has any, until the cell ends."""
        self.prepare(Message())

    def prepare(self, message: Message) -> Send:
        raise NotImplementedError

    def prepare_transaction(self, message: Message) -> Send:
        raise NotImplementedError

    def attach_producers(self, count: int) -> None:
        """Attaches them on one connection."""
        raise NotImplementedError

    def consume(self, queue: str, prefetch: int = 1, count: int = 1) -> Take:
        """Attaches `count` consumers on one connection."""
        raise NotImplementedError

    def hold(self, queue: str, prefetch: int) -> None:
        """Attaches a consumer that settles nothing."""
        self.consume(queue, prefetch)

    def subscribe(self, key: str) -> Take:
        self.declare_queue("subscription")
        self.bind("subscription", key)
        return self.consume("subscription")

    def browse(self, queue: str) -> bytes:
        """Returns the first message's body, and leaves the message in the queue."""
        raise NotImplementedError

    def purge(self, queue: str) -> None:
        raise NotImplementedError

    def remove(self, queue: str, basis: Basis) -> None:
        """Removes the messages below offset 100."""
        raise NotImplementedError

    def pause(self, queue: str) -> None:
        raise NotImplementedError

    def declare_queue(self, name: str, dead_letter_exchange: str = "") -> None:
        raise NotImplementedError

    def delete_queue(self, name: str) -> None:
        raise NotImplementedError

    def declare_exchange(self, name: str, kind: str = "topic") -> None:
        raise NotImplementedError

    def delete_exchange(self, name: str) -> None:
        raise NotImplementedError

    def bind(self, queue: str, key: str) -> None:
        raise NotImplementedError

    def unbind(self, queue: str, key: str) -> None:
        raise NotImplementedError

    def erase_session(self, client_id: str) -> None:
        raise NotImplementedError

    def make_administrator(self, user: str) -> None:
        raise NotImplementedError


def queue_arguments(dead_letter_exchange: str) -> dict[str, str]:
    return {"x-dead-letter-exchange": dead_letter_exchange} if dead_letter_exchange else {}
