"""Backups keep replica counts and pins, and go on without the queues of a broker that is down."""

import json
import subprocess

from harness import TIMEOUT_SECONDS, binary
from harness.backup_setup import BackupTest


class Replicas(BackupTest):
    brokers = 3

    def placement(self, queue):
        described = self.cli(f"queue describe {queue}")
        return described["replicas_declared"], described["replicas_wanted"], described["pinned"]

    def test_a_restore_keeps_replica_counts_and_pins(self):
        for queue, flags in [("grown", "--replicas 2"), ("pinned", "--brokers 2,3 --pin")]:
            self.cli(f"queue declare {queue} --replicas 1")
            self.publish("", queue, "kept")
            self.cli(f"queue move {queue} {flags} --no-wait")
        brokers = self.cli("queue describe pinned")["replicas"]
        self.round_trip()
        self.assertEqual(self.placement("grown"), (1, 2, False))
        self.assertEqual(self.placement("pinned"), (1, 2, True))
        self.assertEqual(self.cli("queue describe pinned")["replicas"], brokers)
        self.assertEqual(self.bodies("pinned", 1), ["kept"])
        self.assertEqual(self.cli("restore FILE.json")["warnings"], [])

        self.cli("queue move pinned --unpin --no-wait")
        [warning] = self.cli("restore FILE.json")["warnings"]
        self.assertIn("a restore moves no existing queue", warning)
        self.assertEqual(self.placement("pinned"), (1, 2, False))

    def test_a_smaller_cluster_gets_the_nearest_placement_and_a_warning(self):
        self.cli("backup FILE")
        saved = json.loads(self.file.read_text())
        saved["queues"] = {"wide": {"replicas": 1, "min_isr": 1}}
        saved["placements"] = {"wide": {"replicas": 5, "pinned": [5, 4, 3, 2, 1]}}
        self.file.write_text(json.dumps(saved))
        [warning] = self.cli("restore FILE")["warnings"]
        self.assertIn("queue wide has replicas 3 here and replicas 5, pinned", warning)
        self.assertEqual(self.placement("wide"), (1, 3, False))


class BrokerDown(BackupTest):
    brokers = 2

    def on_broker_1(self, line):
        command = [binary(), *line.split(), "--json", "--vhost", self.vhost, "--timeout", "5s"]
        command += ["--connect", self.cluster.broker(1).address]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )

    def test_the_other_queues_are_saved(self):
        for queue, broker in [("away", 2), ("orders", 1), ("scratch", 2)]:
            self.cli(f"queue declare {queue} --replicas 1")
            self.cli(f"queue move {queue} --brokers {broker} --pin")
            self.publish("", queue, "kept")
        self.freeze(self.cluster.broker(2))
        done = self.on_broker_1(f"backup --data {self.file}")
        self.assertEqual(done.returncode, 1, done.stderr)
        self.assertIn(f"scratch in virtual host {self.vhost}", done.stderr)
        report = json.loads(done.stdout.splitlines()[0])
        self.assertEqual((report["stopped"], report["messages"]), (["away", "scratch"], 1))

        done = self.on_broker_1(f"restore --data --append {self.file}")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(self.bodies("orders", 2), ["kept", "kept"])
