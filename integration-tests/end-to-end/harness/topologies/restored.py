"""A scenario whose virtual host is backed up, deleted and restored while it holds messages."""

import json

from harness import eventually

from . import amqp10, clients, devices
from .accounts import Accounts
from .declare import call, start_links
from .scenario import MQTT_SESSION, PUBLISHERS, Scenario, running


class RestoredScenario(Scenario):
    """The usual rules judge the whole history, so the restore must be invisible in it."""

    saved_messages = 0

    def _exercise(self) -> None:
        run, topology = self._run, self._run.topology
        served = frozenset(it.name for it in topology.queues.values() if not it.is_neglected)
        run.counts_every_requeue = True
        self._start_consumers(served)
        for number in range(PUBLISHERS):
            self._start(f"p{number}", clients.publish)
        half = PUBLISHERS * clients.MESSAGES_PER_PUBLISHER // 2
        eventually("half of the messages are sent", lambda: len(run.history.publishes) >= half)
        run.stop.set()
        self._start("late", clients.publish)
        self._start("mqtt", devices.publish_mqtt)
        self._start("stomp", devices.publish_stomp)
        self._start(amqp10.PUBLISHER, amqp10.publish)
        self._start("scheduler", clients.publish_scheduled)
        self._wait("publisher_hangs", lambda: running(self._threads), 0.01)

        self._back_up_and_restore()

        # A backup may save what a blocked link holds twice, so the links start only now.
        start_links(run.cluster.broker(1).http, run.vhost, topology)
        run.stop.clear()
        self._start(MQTT_SESSION, devices.resume_mqtt_session)
        self._start_consumers(frozenset(topology.queues))
        self._wait("lost", lambda: Accounts(topology, run.history).missing())
        self._wait("undrained", self._backlogs)

    def _back_up_and_restore(self) -> None:
        cluster, vhost = self._run.cluster, self._run.vhost
        data, before, after = (cluster.path / f"{vhost}.{it}" for it in ("data", "before", "after"))
        sessions = cluster.path / f"{vhost}.sessions"

        def cli(*words: object) -> str:
            return cluster.cli(*map(str, words), f"--vhost={vhost}", "--json")

        self.saved_messages = json.loads(cli("backup", "--data", data))["messages"]
        cli("backup", "--sessions", sessions)
        cli("backup", before)
        call(cluster.broker(1).http, "DELETE", f"vhosts/{vhost}")
        cli("restore", before)
        cli("restore", "--sessions", sessions)
        cli("restore", "--data", data)
        cli("backup", after)
        if before.read_text() != after.read_text():
            self._found["redefined"] = [f"the definitions became\n{after.read_text()}"]
