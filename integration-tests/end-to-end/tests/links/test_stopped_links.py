"""A restore into another cluster leaves the links to other brokers stopped."""

import json
import subprocess

from harness import TIMEOUT_SECONDS, Cluster, binary, eventually
from harness.browser import BrowserTest
from harness.queue_setup import QueueTest


class StoppedLinksTest(QueueTest):
    """`partner` holds orders. The backup's cluster, which is gone, had three links."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.partner = cls.cluster
        cls.backup = str(cls.partner.path / "all")
        remote = f"--from={cls.partner.broker(1).amqp_url}"
        original = Cluster(brokers=1)
        try:
            ends = "--from-queue=outbox", "--to-queue=orders"
            original.cli("link", "shovel", "far", remote, *ends)
            original.cli("link", "shovel", "near", "--from-queue=a", "--to-queue=b")
            original.cli("queue", "declare", "shared", "--vhost=site")
            original.cli("link", "upstream", "west", f"{remote}/%2F", "--vhost=site")
            original.cli("link", "federate", "all", "shared", "--apply-to=queues", "--vhost=site")
            eventually("the links run", lambda: set(states(original).values()) == {"running"})
            original.cli("backup", "--all", cls.backup)
        finally:
            original.close()

    def setUp(self):
        super().setUp()
        self.cluster = Cluster(brokers=3)
        self.addCleanup(self.cluster.close)
        self.http = self.cluster.broker(1).http

    def restore(self):
        report = json.loads(self.cluster.cli("restore", "--all", self.backup, "--json"))
        self.wait_for_states(far="stopped", near="running", west="stopped")
        return report

    def wait_for_states(self, **expected):
        eventually(f"the links are {expected}", lambda: states(self.cluster) == expected)


class Commands(StoppedLinksTest):
    def check(self):
        command = [binary(), "cluster", "status", "--check"]
        command += ["--connect", self.cluster.broker(1).address]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )

    def assert_healthy(self):
        checked = self.check()
        self.assertEqual(checked.returncode, 0, checked.stdout + checked.stderr)

    def test_the_status_fails_until_one_command_has_started_them(self):
        self.partner.cli("publish", "--queue=outbox", "order")
        self.assertEqual(len(self.restore()["warnings"]), 2)
        checked = self.check()
        self.assertEqual(checked.returncode, 1)
        self.assertIn("link start --all-stopped", checked.stdout)
        self.assertEqual(self.bodies("orders"), [])

        started = json.loads(self.cluster.cli("link", "start", "--all-stopped", "--json"))
        names = [(it["vhost"], it["name"]) for it in started]
        self.assertEqual(names, [("/", "far"), ("site", "west")])
        self.assert_healthy()
        self.wait_for("orders", ["order"])
        self.cluster.cli("restore", f"{self.backup}/0.json")
        self.wait_for_states(far="running", near="running", west="running")

    def test_one_command_deletes_only_the_stopped_links(self):
        self.restore()
        self.cluster.cli("link", "delete", "--all-stopped")
        self.assert_healthy()
        self.assertEqual(states(self.cluster), {"near": "running"})

    def test_a_deleted_shovel_leaves_no_queue_behind_its_local_exchange(self):
        backup = str(self.cluster.path / "outbound")
        original = Cluster(brokers=1)
        try:
            remote = f"--to={self.partner.broker(1).amqp_url}"
            ends = "--from-exchange=amq.fanout", "--to-queue=in"
            original.cli("link", "shovel", "out", remote, *ends)
            eventually("the link runs", lambda: states(original) == {"out": "running"})
            original.cli("backup", "--all", backup)
        finally:
            original.close()
        self.cluster.cli("restore", "--all", backup)
        self.wait_for_states(out="stopped")
        self.assertEqual(len(self.expect(200, self.http.get("/api/queues"))), 1)
        self.cluster.cli("link", "delete", "--all-stopped")
        eventually("the backlog is gone", lambda: self.http.get("/api/queues").json == [])

    def test_definitions_are_restored_stopped_and_a_backup_keeps_that(self):
        self.cluster.cli("restore", f"{self.backup}/0.json")
        file = str(self.cluster.path / "own.json")
        self.cluster.cli("backup", file)
        self.cluster.cli("link", "delete", "far")
        self.wait_for_states(near="running")
        self.cluster.cli("restore", file)
        self.wait_for_states(far="stopped", near="running")
        self.assertIn("is started", self.cluster.cli("link", "start", "far"))
        self.assertIn("is not stopped", self.cluster.cli("link", "start", "far"))
        self.wait_for_states(far="running", near="running")

    def test_a_backup_that_names_its_cluster_only_with_its_messages_is_recognized(self):
        for file in (self.partner.path / "all").glob("[0-9].json"):
            text = file.read_text()
            self.addCleanup(file.write_text, text)
            saved = json.loads(text)
            del saved["$cluster"]
            file.write_text(json.dumps(saved))
        self.restore()


class WebUi(BrowserTest, StoppedLinksTest):
    def test_a_stopped_link_is_shown_and_started(self):
        self.cluster.cli("restore", f"{self.backup}/0.json")
        self.log_in()
        self.visit("links")
        self.browser.see(".badge", "stopped")
        self.browser.click("Start", "td button")
        self.browser.submit()
        self.wait_for_states(far="running", near="running")


def states(cluster):
    links = json.loads(cluster.cli("link", "list", "--all-vhosts", "--json"))
    return {link["name"]: link["state"] for link in links}
