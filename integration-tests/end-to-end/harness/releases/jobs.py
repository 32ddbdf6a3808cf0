"""The scenario `jobs`: what a standalone broker stores about jobs, and its `backup --all`.

It has kept dead letters, failure reasons, the pending results of steps, an updated queue and a
user's old password. Kept messages and the old password end after seven days.
"""

from contextlib import ExitStack
from pathlib import Path

from harness import eventually
from harness.releases.dev import ALL_RIGHTS, put
from harness.releases.standalone import Standalone

NEW_LOGIN = ("clerk", "the second password")
REASON = "the mailbox is full"
# The command gives up at its fifth failure in a row, and each job fails twice.
JOBS = 2
RESULTS = 9


def record(directory: Path) -> None:
    with ExitStack() as cleanup:
        fill(Standalone(cleanup, directory / "data"))
    with ExitStack() as cleanup:
        Standalone(cleanup, directory / "data").cli("backup", "--all", str(directory / "backup"))


def fill(broker: Standalone) -> None:
    put(broker.http, "users/clerk", {"password": "the first password", "tags": ""})
    put(broker.http, "permissions/%2F/clerk", ALL_RIGHTS)
    broker.cli("user", "passwd", "clerk", "--keep-old=7d", stdin=NEW_LOGIN[1] + "\n")

    channel = broker.channel()
    channel.pika.exchange_declare("unbound", "fanout", durable=True)
    channel.declare("rejects", {"x-dead-letter-exchange": "unbound"})
    channel.declare("failed")
    channel.declare("mail", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"})
    channel.declare("orders")
    channel.declare("invoices", {"x-max-length": 2, "x-overflow": "reject-publish"})
    channel.declare("edited", {"x-max-length": 5})
    broker.cli("queue", "update", "edited", "--max-length=7")
    broker.cli("queue", "update", "mail", "--delivery-limit=1")
    for number in range(JOBS):
        for queue in ("rejects", "mail", "edited"):
            channel.publish(queue, f"{queue} {number}")
        channel.pika.basic_reject(channel.pika.basic_get("rejects")[0].delivery_tag, requeue=False)
    channel.publish("orders", "\n".join(f"invoice {number}" for number in range(RESULTS)))
    broker.cli("consume", "orders", "--exec=cat", "--to-queue=invoices")
    broker.cli("consume", "mail", f"--exec=echo {REASON} >&2; exit 3")

    def failures() -> int:
        return int(channel.pika.queue_declare("failed", passive=True).method.message_count)

    eventually("the failed jobs arrive", lambda: failures() == JOBS)
