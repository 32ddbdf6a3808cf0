"""The web UI in headless Chromium, while brokers fail and are drained."""

import os
import signal

from harness import eventually, segment
from harness.browser import BrowserTest
from harness.queue_setup import QueueTest

MARKUP = "<img src=x onerror=alert(1)>"

# `bellwether dev` has no racks, so this overwrites the fields in the API's answers.
DEGRADE_FIRST_BROKER = """
const [text] = arguments;
const original = window.fetch;
window.fetch = async (...request) => {
  const response = await original(...request);
  if (!/bellwether.(cluster|.*explain)/.test(response.url)) return response;
  const body = await response.json();
  const [first] = body.brokers ?? body.replicas;
  if (first.rack === null) first.rack = text;
  first.degraded.push({ kind: "slow", evidence: text });
  return Response.json(body);
};
"""


class WebUiCluster(BrowserTest, QueueTest):
    brokers = 3

    def setUp(self):
        eventually("the cluster is healthy", self.is_healthy)

    def is_healthy(self):
        response = self.http.get("/api/bellwether/issues")
        return response.status == 200 and response.json == []

    def declare_and_watch_from_another_broker(self, queue, **arguments):
        """Logs in on a broker that does not lead the queue, and returns the leader's id."""
        self.declare(queue, **arguments)
        path = f"/api/bellwether/queues/%2F/{segment(queue)}/explain"
        leader = eventually("the queue has a leader", lambda: self.http.get(path).json["leader"])
        self.http = self.cluster.broker(leader % 3 + 1).http
        self.log_in()
        return leader

    def test_killing_a_leader_shows_an_election(self):
        leader = self.declare_and_watch_from_another_broker(MARKUP)
        self.browser.click("Cluster")
        self.browser.see("h2", "Elections")
        killed = self.cluster.kill(leader)
        self.addCleanup(self.cluster.wait_for_restart, killed)
        # The page also lists the elections of earlier tests.
        event = ".event.critical:has(td a[href*=onerror])"
        self.browser.see(event, f"Broker {leader}")
        self.browser.click("won by broker", f"{event} summary")
        self.browser.see(".event td a", MARKUP)
        self.assertFalse(self.browser.has("main img"))

    def test_a_queue_whose_only_broker_hangs_shows_unknown_counts_and_the_reason(self):
        leader = self.declare_and_watch_from_another_broker("solo", quorum_initial_group_size=1)
        self.visit("queues", "/", "solo")
        self.browser.see(".tile", "Ready\n0")
        self.freeze(self.cluster.broker(leader))
        self.browser.see(".notice", "has no leader: the only in-sync replica is down")
        self.browser.see(".tile", "Ready\n–")
        self.browser.click("Overview", ".menu a")
        self.browser.see(".issue.critical a", "solo")
        self.browser.see(".issue.critical", "solo in /")

    def test_the_overview_shows_resources_and_puts_a_dead_broker_before_its_effects(self):
        leader = self.declare_and_watch_from_another_broker("affected")
        row = f".card:has(a[href$=cluster]) tbody tr:nth-child({leader})"
        self.browser.see(f"{row} td:nth-child(3):has(.bar)", "iB of ")
        self.browser.see(f"{row} td:nth-child(4):has(.bar)", "B of ")
        self.freeze(self.cluster.broker(leader))
        self.browser.see(f"{row} .badge.critical", "Down")
        self.assertFalse(self.browser.has(f"{row} .bar"))
        self.browser.see(".issue.critical:first-child", "roker")
        self.browser.see(".issue:not(:first-child) a", "affected")
        rows = "return [...document.querySelectorAll('.issue')].map((one) => one.textContent)"

        def has_the_order_of_the_api():
            issues = self.http.get("/api/bellwether/issues").json
            texts = [f"{one['severity']}: {one['text']}".replace("`", "") for one in issues]
            shown = [text.replace("`", "") for text in self.browser.run(rows)]
            return len(shown) >= len(texts) and all(map(str.startswith, shown, texts))

        eventually("the page has the order of the API", has_the_order_of_the_api)

    def test_a_search_by_regular_expression_lists_a_queue_without_a_leader(self):
        leader = self.declare_and_watch_from_another_broker("lone", quorum_initial_group_size=1)
        self.freeze(self.cluster.broker(leader))
        self.visit("queues", query="?q=^lone$&regex=true")
        self.browser.see("td .badge", "No leader")

    def test_racks_and_the_evidence_against_a_broker_are_shown_as_text(self):
        self.declare_and_watch_from_another_broker("racked")
        self.browser.run(DEGRADE_FIRST_BROKER, MARKUP)
        self.browser.click("Cluster")
        self.browser.see(".brokers .badge.warning", "Slow")
        self.browser.see(".brokers .notice", MARKUP)
        self.browser.see(".brokers dd", MARKUP)
        self.visit("queues", "/", "racked")
        self.browser.click("Replicas")
        self.browser.see("td .badge.warning", "Slow")
        self.browser.see("td", MARKUP)
        self.assertFalse(self.browser.has("main img"))

    def test_drain_a_broker_and_end_the_drain(self):
        leader = self.declare_and_watch_from_another_broker("drained")
        self.browser.click("Cluster")
        self.browser.click("Drain", f".brokers .card:nth-child({leader}) button")
        self.browser.see("h2", f"Drain broker {leader}?")
        self.browser.submit()
        self.browser.see(f".brokers .card:nth-child({leader}) .badge", "Drained")
        self.browser.see(f".brokers .card:nth-child({leader}) a", "Leads 0 queues")
        self.browser.click("End drain")
        self.browser.submit()
        self.browser.see(f".brokers .card:nth-child({leader}) button", "Drain")

    def test_the_load_and_a_running_move_are_shown(self):
        queue = f"moving {MARKUP}"
        cli = self.cluster.cli
        for key, value in [("snapshot-bytes-per-second", "64KiB"), ("balance", "repairs")]:
            cli("cluster", "config", "set", key, value)
            self.addCleanup(cli, "cluster", "config", "unset", key)
        source = self.declare_and_watch_from_another_broker(queue, quorum_initial_group_size=1)
        self.addCleanup(cli, "queue", "delete", queue)
        cli("publish", "--queue", queue, stdin=("x" * 65535 + "\n") * 128)
        # Only reads from disk are throttled, and a restart empties the cache.
        self.cluster.wait_for_restart(self.cluster.kill(source))
        eventually("the cluster is healthy", self.is_healthy)
        destination = source % 3 + 1
        cli("queue", "move", queue, f"--brokers={destination}", "--no-wait")
        self.browser.click("Cluster")
        self.browser.see(f".brokers .card:nth-child({source}) dl", "Disk use\n8 MiB of")
        self.browser.see(".badge", "Repairs only")
        for text in (queue, f"Broker {destination}", "of 8 MiB"):
            self.browser.see("tr:has(.bar) td", text)
        self.assertFalse(self.browser.has("main img"))

    def test_a_frozen_broker_makes_the_page_stale_until_it_answers(self):
        self.log_in()
        pid = self.cluster.broker(1).pid
        os.kill(pid, signal.SIGSTOP)
        try:
            self.browser.see("[role=alert]", "The broker has not answered yet")
            self.browser.see(".stale h1", "Overview")
        finally:
            os.kill(pid, signal.SIGCONT)
        self.browser.see(".page:not(.stale) h1", "Overview")

    def test_losing_the_connection_keeps_the_page_and_recovers(self):
        self.log_in()
        conditions = {"latency": 0, "download_throughput": -1, "upload_throughput": -1}
        path = "/chromium/network_conditions"
        self.browser.command(path, {"network_conditions": {"offline": True, **conditions}})
        try:
            self.browser.see("[role=alert]", "Connection lost")
            self.browser.see(".stale h1", "Overview")
        finally:
            self.browser.command(path, method="DELETE")
        self.browser.see(".page:not(.stale) h1", "Overview")
