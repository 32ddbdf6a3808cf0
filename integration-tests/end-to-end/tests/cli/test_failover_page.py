"""The page "Test a failover": `dev --chaos`, its command, the fault scripts and the guest."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import tomllib
import unittest
from pathlib import Path

from harness import (
    END_TO_END,
    FREE_PORTS,
    REPOSITORY,
    TIMEOUT_SECONDS,
    ClusterTest,
    binary,
    eventually,
    is_stopped,
    stop,
)

PAGE = (REPOSITORY / "docs/use/test-a-failover.md").read_text()
FAULTS = REPOSITORY / "integration-tests/faults"
CARELESS = """
import os, time, pika
parameters = pika.URLParameters(os.environ["AMQP_URL"])
parameters.client_properties = {"connection_name": "careless"}
while True:
    try:
        channel = pika.BlockingConnection(parameters).channel()
        channel.queue_declare("jobs", durable=True)
        channel.basic_consume("jobs", lambda *_: None, auto_ack=True)
        while True:
            channel.basic_publish("", "jobs", "job")
            channel.connection.sleep(0.05)
    except Exception:
        time.sleep(0.1)
"""
# Connects once, and is gone long before the next sample.
BRIEF = """
import os, pika
from harness.mqtt_client import MqttClient
from harness.stomp_client import StompClient
with pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])) as connection:
    channel = connection.channel()
    channel.queue_declare("jobs", durable=True)
    channel.basic_publish("", "jobs", "job")
    channel.basic_get("jobs", auto_ack=True)
device = MqttClient(os.environ["MQTT_URL"], "thermometer", False)
device.subscribe("readings", 0)
device.paho.publish("readings", "12")
device.receive()
device.close()
stomp = StompClient(os.environ["STOMP_URL"])
stomp.subscribe("/topic/news")
stomp.send("SEND", {"destination": "/topic/news"}, b"rain")
stomp.receive()
"""
# Reports the signals that it gets. It ends only when a second one has had time to arrive.
COUNTS_SIGNALS = """
import signal
wanted = {signal.SIGINT, signal.SIGTERM}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print("ready", flush=True)
print(signal.Signals(signal.sigwait(wanted)).name, "twice" if signal.sigtimedwait(wanted, 2) else "once")
"""


def block(language):
    return re.search(f"```{language}\n(.*?)```", PAGE, re.DOTALL)[1]


class Dev(unittest.TestCase):
    def dev(self, *words, **options):
        command = [binary(), "dev", "--json", *FREE_PORTS, *words]
        process = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options))
        self.addCleanup(stop, process)
        return process

    def test_the_pages_application_loses_nothing(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (directory / "app.py").write_text(block("python"))
        words = shlex.split(block("sh").replace("python3", sys.executable))[2:]
        dev = self.dev("--seed=2", *words, cwd=directory, env=os.environ | {"RUN_SECONDS": "15"})
        output, _ = dev.communicate(timeout=4 * TIMEOUT_SECONDS)
        self.assertEqual(dev.returncode, 0, output)
        self.assertIn("received all", output)
        self.assertEqual(json.loads(output.splitlines()[-1])["summary"]["without_confirms"], [])

    def test_every_fault_has_its_turn_and_a_careless_client_is_named(self):
        flags = ["--chaos", "--seed=1", "--interval=2s"]
        dev = self.dev(*flags, "--", "timeout", "300", sys.executable, "-c", CARELESS)
        faults, busy = set(), 0
        for line in map(json.loads, dev.stdout):
            if "fault" in line:
                faults.add(line["fault"])
                busy += bool(line["busy_queues"] or line["connections"])
                if len(faults) == 4 and busy > 2:
                    dev.terminate()
        self.assertEqual(dev.wait(), 128 + signal.SIGTERM)
        summary, client = line["summary"], "careless (AMQP 0-9-1, vhost /)"
        self.assertEqual(summary["without_confirms"], [client])
        self.assertEqual(summary["with_automatic_acks"], [f"{client} on jobs"])

    def test_a_command_gets_the_addresses_and_sets_the_exit_code(self):
        script = '"$0" queue declare jobs && "$0" publish --queue jobs a b && exit 7'
        dev = self.dev("--brokers=1", "--", "sh", "-c", script, binary())
        output, _ = dev.communicate(timeout=TIMEOUT_SECONDS)
        (jobs,) = json.loads(output.splitlines()[-1])["summary"]["queues"]
        self.assertEqual((dev.returncode, jobs["name"]), (7, "jobs"))

    def test_a_brief_client_is_named_on_every_protocol(self):
        dev = self.dev("--brokers=1", "--", sys.executable, "-c", BRIEF, cwd=END_TO_END)
        output, _ = dev.communicate(timeout=TIMEOUT_SECONDS)
        summary = json.loads(output.splitlines()[-1])["summary"]

        def protocols(key):
            return sorted(re.search(r"\((\w+)", client)[1] for client in summary[key])

        self.assertEqual((dev.returncode, summary["exact"]), (0, False))
        self.assertEqual(protocols("without_confirms"), ["AMQP", "MQTT", "STOMP"])
        self.assertLessEqual({"AMQP", "MQTT"}, set(protocols("with_automatic_acks")))
        self.assertEqual(protocols("with_clean_sessions"), ["MQTT", "STOMP"])

    def test_faults_wait_for_a_connection_and_a_run_without_one_fails(self):
        for flags, code in [([], 125), (["--allow-untested"], 0)]:
            dev = self.dev("--brokers=1", "--chaos", "--interval=1ms", *flags, "--", "sleep", "1")
            output, _ = dev.communicate(timeout=TIMEOUT_SECONDS)
            summary = json.loads(output.splitlines()[-1])["summary"]
            self.assertEqual((dev.returncode, summary["faults"]), (code, 0))

    def test_a_signal_reaches_each_descendant_once(self):
        script = '"$0" -c "$1"; true'
        for send, number in [(os.kill, signal.SIGTERM), (os.kill, signal.SIGINT), (os.killpg, signal.SIGINT)]:
            words = ["--brokers=1", "--", "sh", "-c", script, sys.executable, COUNTS_SIGNALS]
            dev = self.dev(*words, start_new_session=True)
            self.assertIn("ready\n", dev.stdout)
            send(dev.pid, number)
            self.assertEqual(dev.stdout.readline(), f"{number.name} once\n")
            dev.communicate(timeout=TIMEOUT_SECONDS)

    def test_help_builds_nothing_and_attaching_only_the_driver(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (directory / "cargo").symlink_to("/bin/echo")

        def chaos(*words):
            command = [REPOSITORY / "integration-tests/chaos.sh", *words]
            return subprocess.check_output(command, env={"PATH": f"{directory}:/bin"}, text=True)

        self.assertNotIn("--manifest-path", chaos("--help"))
        self.assertRegex(chaos("--attach=a:1"), "Cargo.toml -p bellwether-integration-tests --bin chaos --")

    def test_the_packaged_script_runs_the_packaged_driver_without_cargo(self):
        root = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        manifest = tomllib.loads((REPOSITORY / "cli/Cargo.toml").read_text())
        places = {Path(source).name: root / to for source, to, _ in manifest["package"]["metadata"]["deb"]["assets"]}
        script, broker, driver = places["chaos.sh"], places["bellwether"] / "bellwether", places["chaos"] / "chaos"
        for stand_in in (broker, driver):
            stand_in.parent.mkdir(parents=True)
            stand_in.write_text('#!/bin/sh\necho "$BELLWETHER_BIN" "$CHAOS_SHIM_DIR" "$@"\n')
            stand_in.chmod(0o755)
        checkout = REPOSITORY / "integration-tests/chaos.sh"
        shutil.copy(checkout, script)

        for program, variables in [(script, {}), (checkout, {"BELLWETHER_BIN": broker})]:
            for flag in ("--minutes=1", "--attach=a:1"):
                output = subprocess.check_output([program, flag], env={"PATH": "/bin", "HOME": root} | variables)
                self.assertEqual(output.decode(), f"{broker} {root}/.cache/bellwether-chaos {flag}\n")


class LocalCluster(ClusterTest):
    brokers = 3

    def fault(self, script, *words):
        path = self.cluster.path
        for broker in self.cluster.brokers:
            (path / f"{broker.id}.pid").write_text(str(broker.pid))
        variables = {"PATH": f"{path}:/bin", "STAND_IN_DIR": path}
        variables |= {"CHAOS_TARGET_ID": "2", "CHAOS_TARGET_HOST": "127.0.0.2"}
        subprocess.run([FAULTS / f"{script}.sh", *words], env=variables, check=True)

    def test_each_script_freezes_and_kills_its_target_alone(self):
        def frozen():
            return [broker.id for broker in self.cluster.brokers if is_stopped(broker.pid)]

        for script, program in {"ssh": "ssh", "compose": "docker", "kubernetes": "kubectl"}.items():
            (self.cluster.path / program).symlink_to(FAULTS / "stand-in.sh")
            target = self.cluster.broker(2)
            self.fault(script, "freeze", "begin")
            eventually("it is frozen", lambda: frozen() == [2])
            self.fault(script, "freeze", "heal")
            eventually("it runs", lambda: not frozen())
            self.fault(script, "kill", "begin")
            self.cluster.wait_for_restart(target)
            self.fault(script, "kill", "heal")


class Guest(ClusterTest):
    def test_guest_is_listed_and_takes_permissions(self):
        self.assertEqual([it["name"] for it in self.expect(200, self.http.get("/api/users"))], ["guest"])
        self.expect(201, self.http.put("/api/vhosts/shop"))
        path = "/api/permissions/shop/guest"
        for configure, status in ((".*", 201), ("^orders", 401)):
            self.expect(204, self.http.put(path, {"configure": configure, "write": ".*", "read": ".*"}))
            self.assertEqual(self.expect(200, self.http.get(path))["configure"], configure)
            self.expect(status, self.http.put(f"/api/queues/shop/jobs-{status}", {}))
        self.expect(201, self.http.put("/api/queues/%2F/jobs", {}))
