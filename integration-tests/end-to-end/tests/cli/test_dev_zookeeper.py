"""`dev --zookeeper` and `demo --zookeeper`, with an ensemble that they start or are given."""

import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path

import pika
from harness import FREE_PORTS, TIMEOUT_SECONDS, binary, eventually, run_cli, stop


def is_gone(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


def chroots(address):
    """The znodes at the ensemble's root, according to ZooKeeper's own client."""
    jars = ":".join(f"/usr/share/java/{name}.jar" for name in ("zookeeper", "slf4j-nop", "commons-cli"))
    client = ["java", "-cp", os.environ.get("BELLWETHER_ZOOKEEPER_CLASSPATH", jars)]
    client += ["org.apache.zookeeper.ZooKeeperMain", "-server", address, "ls", "/"]
    output = subprocess.check_output(client, text=True, timeout=TIMEOUT_SECONDS)
    return set(re.search(r"^\[(.*zookeeper)\]$", output, re.MULTILINE)[1].split(", ")) - {"zookeeper"}


def connect_flag(cluster):
    return "--connect=" + ",".join(broker["address"] for broker in cluster["brokers"])


def pids(cluster):
    return [process["pid"] for process in cluster["brokers"] + cluster["zookeeper"]["servers"]]


class DevWithZooKeeper(unittest.TestCase):
    def setUp(self):
        self.path = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = os.environ | {"TMPDIR": str(self.path)}

    def dev(self, *words):
        command = [binary(), "dev", "--json", *FREE_PORTS, *words]
        process = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=self.env))
        self.addCleanup(lambda: process.poll() is None and stop(process))
        return process, json.loads(process.stdout.readline())

    def finish(self, *words, **variables):
        options = {"capture_output": True, "text": True, "timeout": 3 * TIMEOUT_SECONDS}
        return subprocess.run([binary(), *words], env=self.env | variables, **options, check=False)

    def test_the_demo_fails_over_and_leaves_nothing_behind(self):
        demo = self.finish("demo", "--zookeeper", "--json", "--count=2000")
        self.assertEqual(demo.returncode, 0, demo.stderr)
        result = json.loads(demo.stdout)
        self.assertEqual((result["confirmed"], result["lost"]), (2000, 0))
        self.assertEqual(list(self.path.iterdir()), [])

    def test_no_process_outlives_a_killed_dev_and_its_data_starts_again(self):
        data = f"--data={self.path}/kept"
        dev, cluster = self.dev("--zookeeper", data)
        with pika.BlockingConnection(pika.URLParameters(cluster["brokers"][0]["amqp_url"])) as connection:
            channel = connection.channel()
            channel.queue_declare("orders", durable=True)
            channel.confirm_delivery()
            channel.basic_publish("", "orders", "one plum", mandatory=True)
        self.assertIn("3 of 3 servers serving", run_cli("cluster", "status", connect_flag(cluster)))
        dev.kill()
        eventually("all six processes are gone", lambda: all(map(is_gone, pids(cluster))))

        refused = self.finish("dev", *FREE_PORTS, data)
        self.assertIn("was created with --zookeeper and no address", refused.stderr)

        dev, cluster = self.dev("--zookeeper", data)
        self.assertEqual(run_cli("consume", "orders", "--count=1", connect_flag(cluster)), "one plum\n")
        dev.send_signal(signal.SIGINT)
        self.assertEqual(dev.wait(TIMEOUT_SECONDS), 0)
        self.assertTrue(all(map(is_gone, pids(cluster))))

    def test_a_given_ensemble_keeps_its_cluster_and_only_the_chroots_of_kept_data(self):
        _, host = self.dev("--zookeeper", "--brokers=1")
        run_cli("queue", "declare", "theirs", connect_flag(host))
        address = host["zookeeper"]["servers"][0]["address"]

        dev, guest = self.dev("--brokers=1", f"--zookeeper={address}")
        self.assertNotIn("theirs", run_cli("queue", "list", connect_flag(guest)))
        self.assertEqual(chroots(address), {"bellwether-dev", guest["zookeeper"]["ensemble"].split("/")[1]})
        stop(dev)
        self.assertEqual(chroots(address), {"bellwether-dev"})

        kept = ["--brokers=1", f"--zookeeper={address}/team", f"--data={self.path}/kept"]
        dev, guest = self.dev(*kept)
        self.assertIn(f"{address}/team/bellwether-dev-", guest["zookeeper"]["ensemble"])
        run_cli("queue", "declare", "ours", connect_flag(guest))
        stop(dev)
        _, guest = self.dev(*kept)
        self.assertIn("ours", run_cli("queue", "list", connect_flag(guest)))

    def test_a_zookeeper_that_cannot_start_or_be_reached_is_explained(self):
        broken = self.finish("demo", "--zookeeper", BELLWETHER_ZOOKEEPER_CLASSPATH=str(self.path))
        self.assertIn("a ZooKeeper server did not start", broken.stderr)
        self.assertIn("QuorumPeerMain", broken.stderr)
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            silent = self.finish("demo", f"--zookeeper=127.0.0.1:{closed.getsockname()[1]}")
        self.assertIn("The ensemble must be running", silent.stderr)
        self.assertEqual((broken.returncode, silent.returncode), (1, 1))

    def test_a_broker_of_another_cluster_admits_no_guest(self):
        for flag in ("--zookeeper=127.0.0.1:1/bellwether", "--standalone"):
            refused = self.finish("serve", "--print-config", "--amqp-guest", flag)
            self.assertNotEqual(refused.returncode, 0)
            self.assertIn("only for the brokers of `bellwether dev`", refused.stderr)
