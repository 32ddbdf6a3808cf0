"""The scenario `cluster`: three brokers on ZooKeeper, with every option of a work queue.

Its directory has the brokers' data directories, ZooKeeper's log, backups, and the release's own
listing of the cluster.
"""

import json
import random
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from harness import Http, eventually
from harness.churn.zookeeper import ZooKeeper
from harness.releases import listing
from harness.releases.native import Session, protocol
from harness.server import Server

BROKERS = (1, 2, 3)
TENANT = "tenant ü"
# The virtual hosts, with the names of their backups.
VHOSTS = {"/": "root", TENANT: "tenant"}
PASSWORDS = {"admin": "fixture-admin", "billing": "fixture-billing", "watcher": "fixture-watcher"}
FLEETING_TTL_MS = 15_000
DAY_MS = 86_400_000
# The smallest values, so that little data fills a segment and is compacted.
SMALL_JOURNAL = ("--segment-bytes=34MiB", "--dead-bytes-max=34MiB")

DEFINITIONS = """
exchange declare lost --kind fanout
exchange declare rest --kind fanout
exchange declare bills --kind direct --alternate rest
exchange declare news --kind fanout
exchange declare shop --kind topic
exchange declare docs --kind headers
exchange declare eu --kind fanout --internal
exchange declare passing --kind direct --auto-delete
exchange declare governed --kind direct
exchange declare deleted --kind fanout
queue declare orders
queue declare invoices --class vital --min-isr 3 --strict
queue declare audit --class bulk --replicas 2
queue declare orders-eu --single-active-consumer
queue declare print
queue declare signed
queue declare unrouted
queue declare graveyard
queue declare quotes --message-ttl 3650d
queue declare stale --message-ttl 100ms --dead-letter-exchange lost
queue declare fleeting
queue declare alarms --max-priority 9
queue declare payments --dead-letter-exchange lost --dead-letter-routing-key dead --delivery-limit 1
queue declare stuck --dead-letter-exchange not-there
queue declare readings --max-length 5
queue declare jobs --max-length 4 --max-bytes 1MiB --overflow reject-publish
queue declare mails --retry-delay 30d --retry-factor 3 --retry-jitter 0 --retry-delay-max 30d
queue declare sessions --expires 3650d --auto-delete
queue declare governed-a
queue declare purged
queue declare moved-from
queue declare moved-to
queue declare churn
queue declare empty
queue declare deleted
queue declare alone-1 --replicas 1
queue declare alone-2 --replicas 1
queue declare alone-3 --replicas 1
queue declare größe/with.odd%name
queue bind graveyard lost
queue bind unrouted rest
queue bind invoices bills --key invoice
queue bind audit news
queue bind audit shop --key #
queue bind empty passing --key never
queue bind empty shop --key unbound
queue bind deleted news
queue bind empty deleted
queue bind orders-eu eu
queue bind print docs --header format=pdf --headers-json {"pages":1,"colour":true,"scale":0.5}
queue bind signed docs --header signature --header seal=wax --match any
exchange bind eu shop --key order.*.eu
queue unbind empty shop --key unbound
exchange delete deleted
policy set governing governed.* --priority 5 --max-length 3 --max-priority 3 --alternate rest
policy set idle nothing-.* --priority=-1 --delivery-limit 7 --expires 30d --retry-delay 5s
policy set deleted deleted --max-length 99
policy delete deleted
cluster config set replace-after 45m
cluster config set prefetch-max 50000
"""
TENANT_DEFINITIONS = """
exchange declare shop --kind direct
queue declare orders --max-length 100
queue bind orders shop --key k
policy set own orders --max-bytes 1GiB
"""
# A message's exchange, key and headers, and the queues that get it.
ROUTES: list[tuple[str, str, dict[str, Any] | None, list[str]]] = [
    ("bills", "invoice", None, ["invoices"]),
    ("bills", "other", None, ["unrouted"]),
    ("news", "", None, ["audit"]),
    ("shop", "order.new.eu", None, ["audit", "orders-eu"]),
    ("shop", "unbound", None, ["audit"]),
    ("governed", "x", None, ["unrouted"]),
    ("docs", "", {"format": "pdf", "pages": 1, "colour": True, "scale": 0.5}, ["print"]),
    ("docs", "", {"format": "pdf", "signature": "a1"}, ["signed"]),
]
HEADERS = {"z-first": "text ü", "int": -5, "big": 2**64 - 1, "float": 1.5, "yes": True, "nil": None}
HEADERS |= {"bin": b"\x00\xff", "list": [1, "two", [3]], "map": {"b": 1, "a": {"c": b"d"}}}


class Brokers:
    """Three running brokers with their data directories in `directory`, all in sync."""

    def __init__(self, cleanup: ExitStack, zookeeper: str, directory: Path, *flags: str) -> None:
        flags = (f"--zookeeper={zookeeper}", "--leader-settle=200ms", *flags)
        self.servers = [
            cleanup.enter_context(
                Server(*flags, broker_id=it, listeners=["admin"], data=directory / f"broker-{it}")
            )
            for it in BROKERS
        ]
        self.addresses = [server.addresses["clients"] for server in self.servers]
        self.cli = self.servers[0].cli
        self.sessions = {it: cleanup.enter_context(Session(self.addresses, it)) for it in VHOSTS}
        self.root = self.sessions["/"]
        self.await_replication()

    def summaries(self) -> list[Any]:
        return [queue for it in self.sessions.values() for queue in listing.summaries(it)]

    def await_replication(self) -> None:
        def is_replicated() -> bool:
            return all(len(it[2]) == len(it[3]) and it[5] for it in self.summaries())

        eventually("every queue has a leader and a full ISR", is_replicated)

    def metrics(self) -> list[str]:
        ports = (Http(f"http://{server.addresses['admin']}") for server in self.servers)
        return [port.get("/metrics").body.decode() for port in ports]


def start_zookeeper(cleanup: ExitStack, directory: Path) -> str:
    return f"127.0.0.1:{ZooKeeper(directory, cleanup).port}"


def backup_arguments(directory: Path) -> list[list[str]]:
    """The arguments of each `backup` or `restore` command, in their order."""
    commands = []
    for vhost, name in VHOSTS.items():
        users = ["--users"] if vhost == "/" else []
        commands.append([f"{directory}/backup/{name}.json", "--vhost", vhost, *users])
        commands.append(["--data", f"{directory}/backup/{name}.data", "--vhost", vhost])
    return commands


def record(directory: Path) -> None:
    with ExitStack() as cleanup:
        zookeeper = start_zookeeper(cleanup, directory) + "/bellwether"
        with ExitStack() as first_run:
            brokers = Brokers(first_run, zookeeper, directory, *SMALL_JOURNAL)
            define(brokers)
            fill(brokers)
            churn(brokers)
        # A restart leaves later epochs, and a sealed segment with its index.
        brokers = Brokers(cleanup, zookeeper, directory, *SMALL_JOURNAL)
        brokers.root.publish("moved-to", [b"after the restart"])
        state = listing.of_cluster(brokers.sessions)
        (directory / "backup").mkdir()
        for arguments in backup_arguments(directory):
            brokers.cli("backup", *arguments)
        brokers.root.publish(listing.FLEETING, [b"expires"], ttl_ms=FLEETING_TTL_MS)
        brokers.root.publish(listing.FLEETING, [b"stays"])
        expected = {"made_ms": time.time_ns() // 1_000_000, "state": state}
    (directory / "zoo.cfg").unlink()
    (directory / "expected.json").write_text(json.dumps(expected, indent=1))


def define(brokers: Brokers) -> None:
    for line in DEFINITIONS.strip().splitlines():
        brokers.cli(*line.split())
    for line in TENANT_DEFINITIONS.strip().splitlines():
        brokers.cli(*line.split(), "--vhost", TENANT)
    tags = {"admin": ["--tag=administrator"], "billing": [], "watcher": ["--tag=monitoring"]}
    for user, password in PASSWORDS.items():
        brokers.cli("user", "add", user, *tags[user], stdin=password)
    rights = ["--configure=billing-.*", "--write=bills", "--read=invoices"]
    brokers.cli("user", "permit", "billing", *rights)
    brokers.cli("user", "permit", "billing", "--read=.*", "--vhost", TENANT)
    brokers.await_replication()


def fill(brokers: Brokers) -> None:
    root, ack, reject = brokers.root, protocol.ACK, protocol.REJECT
    root.publish("orders", numbered("order", 30), headers=HEADERS)
    settled = dict.fromkeys([0, 1, 2, 3, 4, 7, 8, 20], ack) | {11: reject}
    root.consume("orders", [settled.get(number) for number in range(30)])
    odd_bodies = [b"", bytes(range(256)), random.Random(1).randbytes(20_000), b"0123" * 175_000]
    root.publish("orders", odd_bodies)
    for exchange, key, headers, _ in ROUTES:
        root.publish(key, [f"by {exchange} {key}".encode()], exchange, headers)
    root.publish("quotes", [b"the queue's time"])
    root.publish("quotes", [b"its own time"], ttl_ms=3640 * DAY_MS)
    for number, priority in enumerate([0, 5, 9, 1, 5, 9, 0]):
        root.publish("alarms", [b"alarm %d" % number], priority=priority)
    lengths = {"stale": 2, "payments": 3, "stuck": 2, "mails": 3, "readings": 8, "jobs": 4}
    lengths |= {"sessions": 1, "governed-a": 5, "purged": 4, "moved-from": 5, "deleted": 3}
    lengths |= {"alone-1": 3, "alone-2": 3, "alone-3": 3, "größe/with.odd%name": 1}
    for queue, length in lengths.items():
        root.publish(queue, numbered(queue, length))
    root.consume("payments", [reject, None, None])
    # The second requeue exceeds the delivery limit.
    root.consume("payments", [None])
    root.consume("stuck", [reject, None])
    root.consume("mails", [None])
    brokers.sessions[TENANT].publish("k", numbered("tenant", 4), "shop")
    brokers.sessions[TENANT].consume("orders", [None, ack, None, None])
    brokers.cli("queue", "purge", "purged")
    root.publish("purged", [b"after the purge"])
    brokers.cli("queue", "move", "moved-from", "moved-to", "--max", "2")
    brokers.cli("queue", "delete", "deleted")
    eventually("the dead letters arrive", lambda: listing.counts(root, "graveyard")["ready"] == 4)


def churn(brokers: Brokers) -> None:
    """Writes more than a segment and keeps little of it, so that the journal is compacted."""
    for kept in range(12):
        bodies = [b"%02d-%03d " % (kept, number) * 2000 for number in range(250)]
        brokers.root.publish("churn", bodies)
        brokers.root.consume("churn", [None] * (kept + 1) + [protocol.ACK] * 249)


def numbered(word: str, count: int) -> list[bytes]:
    return [f"{word} {number}".encode() for number in range(count)]
