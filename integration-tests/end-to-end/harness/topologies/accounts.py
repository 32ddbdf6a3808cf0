"""Follows each message through the topology, to find where it is missing or surplus (G1, G4, G9).

A *copy* is a message on one path. It is accounted for once a consumer has acked it, or once its
queue had a reason to remove it and all its dead letters are accounted for.
"""

from collections import defaultdict
from collections.abc import Iterator

from .history import History, Path, grouped
from .model import Message, Topology


class Accounts:
    """A snapshot of a history."""

    def __init__(self, topology: Topology, history: History) -> None:
        self._topology, self._history = topology, history
        self._deliveries = list(history.deliveries)
        self._publishes = dict(history.publishes)
        self._copies = grouped(self._deliveries, lambda it: (it.id, it.path))
        # The queues that a message is known to have reached next, after each path.
        self._reached = defaultdict[tuple[str, Path], set[str]](set)
        for delivery in self._deliveries:
            for step, queue in enumerate(delivery.path):
                self._reached[delivery.id, delivery.path[:step]].add(queue)

    def missing(self, excused: frozenset[str] = frozenset()) -> list[str]:
        """The copies that are not accounted for, unless they may be in an `excused` queue."""
        found = []
        for publish in self._publishes.values():
            message = publish.message
            if publish.outcome == "confirmed":
                paths = self._missing_after(message, (), excused)
            else:
                stored = self._known_stored(message, ())
                paths = [it for path in stored for it in self._missing_in(message, path, excused)]
            found += [f"{message.id} in {'>'.join(path)}" for path in paths]
        return found

    def misrouted(self) -> Iterator[str]:
        for (message_id, path), queues in list(self._reached.items()):
            if not self._possible_routes(self._publishes[message_id].message, path):
                yield f"{message_id} reached {sorted(queues)} after {path}"

    def wrongly_dead_lettered(self) -> Iterator[str]:
        for delivery in self._deliveries:
            message = self._publishes[delivery.id].message
            for step, reason in enumerate(delivery.reasons, 1):
                path = delivery.path[:step]
                acks = (it for it in self._copies[message.id, path] if it.settle == "ack")
                if reason not in self._removal_reasons(message, path):
                    yield f"{delivery} left {path[-1]} as {reason} without cause"
                elif any(map(self._history.is_final, acks)):
                    yield f"{delivery} was also acked in {path[-1]}"

    def _known_stored(self, message: Message, path: Path) -> Iterator[Path]:
        """The first copies of an unconfirmed message that a queue is known to have stored."""
        for queue in self._reached[message.id, path]:
            copy = (*path, queue)
            overflow = self._topology.queues[queue].options.get("overflow")
            # Such a queue dead-letters a publish that it refuses, so a dead letter proves nothing.
            if overflow == "reject-publish-dlx" and not self._copies[message.id, copy]:
                yield from self._known_stored(message, copy)
            else:
                yield copy

    def _possible_routes(self, message: Message, path: Path) -> list[frozenset[str]]:
        reached = self._reached[message.id, path]
        return [route for route in self._topology.routes_after(message, path) if reached <= route]

    def _missing_after(self, message: Message, path: Path, excused: frozenset[str]) -> list[Path]:
        by_route = [
            [it for queue in route for it in self._missing_in(message, (*path, queue), excused)]
            for route in self._possible_routes(message, path)
        ]
        return min(by_route, key=len, default=[])

    def _missing_in(self, message: Message, path: Path, excused: frozenset[str]) -> list[Path]:
        if self._reached[message.id, path]:
            return self._missing_after(message, path, excused)
        if path[-1] in excused or any(it.settle == "ack" for it in self._copies[message.id, path]):
            return []
        may_be_removed = self._removal_reasons(message, path)
        return [] if may_be_removed and not self._missing_after(message, path, excused) else [path]

    def _removal_reasons(self, message: Message, path: Path) -> set[str]:
        queue = self._topology.queues[path[-1]]
        has_own_ttl = message.ttl_ms is not None and len(path) == 1
        applies = {
            "rejected": any(it.settle == "reject" for it in self._copies[message.id, path]),
            "expired": has_own_ttl or "message-ttl" in queue.options,
            "maxlen": queue.options.get("overflow") in ("drop-head", "reject-publish-dlx"),
            "delivery_limit": "delivery-limit" in queue.options and queue.consumers > 0,
        }
        return {reason for reason in applies if applies[reason] and not queue.is_stream}
