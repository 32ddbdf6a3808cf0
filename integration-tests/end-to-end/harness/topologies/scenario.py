"""Runs one seed: declares its topology, runs clients, perhaps kills a broker, and checks."""

import shutil
import tempfile
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from threading import Thread

from harness import TIMEOUT_SECONDS, Cluster

from . import amqp10, clients, devices
from .accounts import Accounts
from .consumer import consume
from .declare import call, declare, start_links
from .generate import draw_links, draw_topic_exchange, draw_topology
from .rules import missing_in_session, violations

PUBLISHERS = 3
MQTT_SESSION = "mqtt-session"
# Seeds that are a multiple of this kill a broker.
KILL_INTERVAL = 4
# The share of the AMQP consumers that speak version 1.0.
AMQP10_SHARE = 0.35


class Scenario:
    """The seed fixes the topology, the messages and the kill, but not the clients' timing."""

    def __init__(self, cluster: Cluster, seed: int, timeout: float = TIMEOUT_SECONDS) -> None:
        self._seed, self._timeout, self._random = seed, timeout, Random(seed)
        self._run = clients.Run(cluster, f"seed-{seed}", draw_topology(self._random))
        draw_links(Random(f"{seed} links"), self._run.topology)
        draw_topic_exchange(Random(f"{seed} topics"), self._run.topology)
        self._pids = {broker.id: broker.pid for broker in cluster.brokers}
        self._threads: list[Thread] = []
        # Further clients that end by themselves.
        self._finite: list[Thread] = []
        self._found: dict[str, list[str]] = {}

    def check(self) -> str:
        """Returns a summary, or raises an `AssertionError` that lists the violations."""
        run, history = self._run, self._run.history
        declare(run.cluster.broker(1).http, run.vhost, run.topology)
        devices.create_mqtt_session(run, MQTT_SESSION, Random(f"{self._seed} session"))
        try:
            self._exercise()
            self._wait("lost_in_session", lambda: missing_in_session(history))
        finally:
            run.stop.set()
        self._wait("client_hangs", lambda: running(self._threads))
        self._found |= violations(run.topology, history)
        self._found["client_failed"] = history.errors
        self._found["crashed"] = [b.log for b in run.cluster.brokers if b.pid != self._pids[b.id]]
        if any(self._found.values()):
            raise AssertionError(self._report())
        call(run.cluster.broker(1).http, "DELETE", f"vhosts/{run.vhost}")
        confirmed = sum(it.outcome == "confirmed" for it in history.publishes.values())
        dead = sum(bool(it.reasons) for it in history.deliveries)
        return (
            f"{confirmed} confirmed, {len(history.deliveries)} deliveries, {dead} of dead letters, "
            f"{len(history.session_messages)} to the MQTT session"
        )

    def _exercise(self) -> None:
        topology, history = self._run.topology, self._run.history
        neglected = frozenset(it.name for it in topology.queues.values() if it.is_neglected)
        start_links(self._run.cluster.broker(1).http, self._run.vhost, topology)
        self._start_consumers(frozenset(topology.queues) - neglected)
        finite = [self._start(f"p{number}", clients.publish) for number in range(PUBLISHERS)]
        finite.append(self._start("scheduler", clients.publish_scheduled))
        finite.append(self._start("subscriber", clients.subscribe_briefly))
        finite.append(self._start("mqtt", devices.publish_mqtt))
        finite.append(self._start("stomp", devices.publish_stomp))
        finite.append(self._start(amqp10.PUBLISHER, amqp10.publish))
        self._start(MQTT_SESSION, devices.resume_mqtt_session)
        if self._seed % KILL_INTERVAL == 0:
            self._kill_a_broker()
        self._wait("publisher_hangs", lambda: running(finite + self._finite))
        self._wait("held_up", lambda: Accounts(topology, history).missing(neglected))
        self._start_consumers(neglected)
        self._wait("lost", lambda: Accounts(topology, history).missing())
        self._found["held_up"] = sorted(set(self._found["held_up"]) - set(self._found["lost"]))
        # A surplus copy must reach a consumer before the rules can see it.
        self._wait("undrained", self._backlogs)

    def _start_consumers(self, names: frozenset[str]) -> None:
        for name in sorted(names):
            queue = self._run.topology.queues[name]
            for number in range(queue.consumers):
                if number == 1 and queue.layer == 0 and not queue.is_stream:
                    self._start(f"{name}-stomp", partial(devices.consume_stomp, queue))
                elif Random(f"{self._seed} {name} {number}").random() < AMQP10_SHARE:
                    self._start(f"{name}-a{number}", partial(amqp10.consume, queue))
                else:
                    self._start(f"{name}-c{number}", partial(consume, queue))

    def _start(self, name: str, client: Callable[[clients.Run, str, Random], None]) -> Thread:
        def work() -> None:
            try:
                client(self._run, name, Random(f"{self._seed} {name}"))
            except Exception as error:  # noqa: BLE001 (the history reports a thread's failure)
                self._run.history.errors.append(f"{name}: {error!r}\n{traceback.format_exc()}")

        thread = Thread(target=work, name=name, daemon=True)
        thread.start()
        self._threads.append(thread)
        return thread

    def _kill_a_broker(self) -> None:
        cluster, history = self._run.cluster, self._run.history
        count = self._random.randrange(PUBLISHERS * clients.MESSAGES_PER_PUBLISHER)
        waiting = [f"fewer than {count} publishes"]
        self._wait("stuck", lambda: waiting if len(history.publishes) < count else [], 0.01)
        victim = history.killed_broker = self._random.choice(list(self._pids))
        cluster.wait_for_restart(cluster.kill(victim))
        history.restarted_at, self._pids[victim] = time.monotonic(), cluster.broker(victim).pid

    def _backlogs(self) -> list[str]:
        queues = [it for it in self._run.topology.queues.values() if not it.is_stream]
        names = sorted({name for it in queues for name in (it.name, it.consumed_name)})
        with self._run.connection(self._random) as connection:
            status = partial(connection.channel().queue_declare, passive=True)
            return [name for name in names if status(name).method.message_count]

    def _wait(self, violation: str, pending: Callable[[], list[str]], poll: float = 0.2) -> None:
        """Waits until nothing is pending. What remains once progress stops is a violation."""
        began, history = time.monotonic(), self._run.history
        while left := pending():
            if time.monotonic() > max(began, history.progressed_at()) + self._timeout:
                break
            time.sleep(poll)
        self._found[violation] = left

    def _report(self) -> str:
        """Keeps the evidence in a new directory, and summarises the violations."""
        topology, history = self._run.topology, self._run.history
        kept = Path(tempfile.mkdtemp(prefix=f"bellwether-topology-{self._seed}-"))
        found = {name: cases for name, cases in self._found.items() if cases}
        events = [*history.publishes.values(), *history.deliveries]
        files = {
            "topology": map(repr, [*topology.exchanges.values(), *topology.queues.values()]),
            "history": map(repr, events),
            "violations": (f"{name}: {case}" for name in found for case in found[name]),
        }
        for name, lines in files.items():
            (kept / f"{name}.txt").write_text("\n".join(lines) + "\n")
        for broker in self._run.cluster.brokers:
            shutil.copy(broker.log, kept / f"broker-{broker.id}.log")
        firsts = (f"  {name} ({len(it)}): {it[0].splitlines()[0]}" for name, it in found.items())
        return "\n".join([f"seed {self._seed} failed; the evidence is in {kept}", *firsts])


def running(threads: list[Thread]) -> list[str]:
    return [thread.name for thread in threads if thread.is_alive()]
