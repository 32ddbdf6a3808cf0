"""A cluster's users, settings, definitions, counts and messages, as JSON.

Fixtures hold such listings, so the names here are fixed. Fields that a later release appends to a
response are skipped.
"""

import copy
import hashlib
from collections.abc import Iterator, Mapping
from typing import Any

from harness.releases.native import Session, protocol

LIST_USERS, LIST_SETTINGS, LIST_DECLARATIONS, BROWSE = 26, 30, 32, 50
LIST_EXCHANGES, LIST_BINDINGS, LIST_POLICIES = 71, 74, 83
PAGE = 1000
SHOWN_BODY_BYTES = 40
# What this queue holds depends on the clock.
FLEETING = "fleeting"

# The fields of each structure in their order, with the value of one that is omitted.
Fields = Mapping[str, Any]


def fields(names: str, **defaults: Any) -> Fields:
    return {name: defaults.get(name) for name in names.split()}


LIMITS = fields(
    "message_ttl_ms delivery_limit max_length max_bytes overflow max_priority retries", overflow=1
)
DEAD_LETTERS = fields("exchange key")
LIFETIME = fields("expires_ms auto_delete", auto_delete=False)
QUEUE_DEFAULTS = {"class": 2, "tainted": False, "single_active": False}
DECLARED = fields(
    "replicas min_isr strict class single_active limits dead_letters lifetime", **QUEUE_DEFAULTS
)
IN_FORCE = fields(
    "class tainted single_active limits dead_letters lifetime policy", **QUEUE_DEFAULTS
)
POLICY = fields("limits dead_letters expires_ms alternate")
EXCHANGE = fields("kind internal auto_delete alternate")
EXCHANGE_POLICY = fields("policy given_alternate")
COUNT_NAMES = (
    "enqueued ready delivered settled purged consumers bytes high_watermark log_end expired "
    "undeliverable dropped dead_lettered dead_letters_waiting delayed"
)
COUNTS = dict.fromkeys(COUNT_NAMES.split(), 0)
CHANGING_COUNTS = ("consumers", "high_watermark", "log_end", "delayed")


def of_cluster(sessions: Mapping[str, Session]) -> Any:
    """`sessions` has one session for each virtual host."""
    root = sessions["/"]
    users = {
        name: {"tags": sorted(tags), "permissions": {it[0]: it[1][:3] for it in permissions}}
        for name, tags, permissions, *_ in root.request(LIST_USERS)[0]
    }
    return {
        "users": users,
        "settings": {key: value for key, value, *_ in root.request(LIST_SETTINGS)[0]},
        "cluster": root.cluster_id().hex(),
        "vhosts": {name: of_vhost(session) for name, session in sessions.items()},
    }


def as_restored(listing: Any) -> Any:
    """What every backup brings back: definitions, and the messages' headers, bodies and order."""
    restored = copy.deepcopy(listing)
    del restored["cluster"]
    for vhost in restored["vhosts"].values():
        for queue in vhost["queues"].values():
            del queue["id"]
            queue.pop("counts", None)
            queue["messages"] = [(it["headers"], it["body"]) for it in queue.get("messages", [])]
    return restored


def summaries(session: Session) -> list[Any]:
    """For each queue: name, id, replicas, ISR, minimum ISR, leader, epoch and options."""
    return list(session.request(protocol.LIST_QUEUES, None, PAGE)[0])


def counts(session: Session, queue: str) -> dict[str, Any]:
    return named(COUNTS, session.request(protocol.DESCRIBE_QUEUE, queue)[1])


def body_text(body: bytes) -> str:
    if len(body) <= SHOWN_BODY_BYTES:
        return repr(body)
    return f"{len(body)} bytes, sha256 {hashlib.sha256(body).hexdigest()}"


def of_vhost(session: Session) -> Any:
    exchanges = {
        it[0]: named(EXCHANGE, it[1]) | named(EXCHANGE_POLICY, it[3:])
        for it in session.request(LIST_EXCHANGES)[0]
    }
    bindings = []
    for exchange, destination, key, *rest in session.request(LIST_BINDINGS, None)[0]:
        arguments = sorted(rest[0].items()) if rest else []
        bindings.append(repr((exchange, destination[:2], key, arguments)))
    policies = {
        name: {"pattern": pattern, "priority": priority} | options(POLICY, values)
        for name, pattern, priority, values, *_ in session.request(LIST_POLICIES)[0]
    }
    declared = {it[0]: it[1] for it in session.request(LIST_DECLARATIONS, None, PAGE)[0]}
    queues = {it[0]: of_queue(session, it, declared[it[0]]) for it in summaries(session)}
    return {
        "exchanges": exchanges,
        "bindings": sorted(bindings),
        "policies": policies,
        "queues": queues,
    }


def of_queue(session: Session, summary: list[Any], declared: list[Any]) -> Any:
    name, queue_id, replicas, _, min_isr = summary[:5]
    queue = {
        "declared": options(DECLARED, declared),
        "id": queue_id.hex(),
        "replicas": len(replicas),
        "in_force": {"min_isr": min_isr} | options(IN_FORCE, summary[7:]),
    }
    if name != FLEETING:
        found = counts(session, name)
        queue["counts"] = {key: found[key] for key in found if key not in CHANGING_COUNTS}
        queue["messages"] = list(messages(session, name))
    return queue


def messages(session: Session, queue: str) -> Iterator[Any]:
    start, end = 0, 1
    while start < end:
        _, _, runs, start, end, *_ = session.request(BROWSE, queue, start, None, PAGE, 1 << 20)
        for first, _, returns, time_ms, exchange, key, run, *_ in runs:
            for offset, message in enumerate(run, first):
                headers, body, *optional = message
                priority, ttl_ms = [*optional, None, None][:2]
                yield {
                    "offset": offset,
                    "returns": returns,
                    "time_ms": time_ms,
                    "exchange": exchange,
                    "key": key,
                    "priority": priority or 0,
                    "ttl_ms": ttl_ms,
                    # This keeps the headers' order and types.
                    "headers": repr(headers),
                    "body": body_text(body),
                }


def options(names: Fields, values: list[Any]) -> dict[str, Any]:
    found = named(names, values)
    found["limits"] = named(LIMITS, found["limits"])
    if retries := found["limits"]["retries"]:
        found["limits"]["retries"] = retries[:4]
    found["dead_letters"] = named(DEAD_LETTERS, found["dead_letters"])
    if "lifetime" in found:
        found["lifetime"] = named(LIFETIME, found["lifetime"])
    return found


def named(names: Fields, values: list[Any] | None) -> dict[str, Any]:
    return {**names, **dict(zip(names, values or []))}
