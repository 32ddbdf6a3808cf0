"""What the web UI shows an operator: long histories, ZooKeeper, and brokers that have stopped."""

from harness import eventually
from harness.browser import BrowserTest
from harness.mqtt_client import MqttClient
from harness.queue_setup import QueueTest

# `bellwether dev` has no ZooKeeper, so this adds the sessions to the API's answers.
ADD_SESSIONS = """
const original = window.fetch;
window.fetch = async (...request) => {
  const response = await original(...request);
  if (!/bellwether.cluster/.test(response.url)) return response;
  const body = await response.json();
  for (const one of body.brokers) one.zookeeper = { ensemble: "zk:2181", connected: one.id > 1 };
  return Response.json(body);
};
"""


class WebUiOperators(BrowserTest, QueueTest):
    brokers = 3

    def issues(self):
        return self.http.get("/api/bellwether/issues").json

    def test_a_day_can_be_selected_and_the_cluster_page_shows_resources(self):
        self.log_in()
        self.browser.click("24 h")
        fetched = """return performance.getEntriesByType("resource").some(
            (one) => one.name.includes("lengths_age=86400") && one.responseStatus === 200)"""
        eventually("a day is fetched", lambda: self.browser.run(fetched))
        self.browser.run(ADD_SESSIONS)
        self.browser.click("Cluster")
        self.browser.see("tr:has(.badge.critical) td", "Broker 1")
        self.browser.see("tr:has(.badge.good) td", "zk:2181")
        shown = self.browser.run("return document.querySelector('.brokers dl').innerText")
        self.assertRegex(shown, r"File descriptors\n\d+ of \d")

    def test_stopped_brokers_keep_their_addresses_and_topic_logs_are_not_counted_as_queues(self):
        for number in range(6):
            self.declare(f"a{number}")
        MqttClient(self.cluster.broker(1).mqtt_url, "device", persistent=True).close()
        eventually("the cluster is healthy", lambda: self.issues() == [])
        self.log_in()
        for broker in self.cluster.brokers[1:]:
            self.freeze(broker)
        self.browser.see(".issue", "topic logs below min-isr (cannot confirm publishes): 1")
        self.browser.see(".issue", "Queues below min-isr (cannot confirm publishes): 6")
        self.browser.see(".tile", "Queues\n6")
        self.browser.click("Cluster")
        self.browser.see(".brokers .card:nth-child(3) .badge", "Down")
        self.browser.see(".brokers .card:nth-child(3) dd", self.cluster.broker(3).address)
