"""Operating shovels and upstreams: access, secrets, placement, status, backups and the web UI."""

import json
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import urlopen

from harness import Cluster, Http, Response, eventually
from harness.browser import BrowserTest
from harness.queue_setup import QueueTest
from harness.server import Server

PASSWORD = "snowdrop"
MARKUP = "<img src=x onerror=alert(1)>"


class Links(QueueTest):
    brokers = 3

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.cluster.add_user("mover", PASSWORD, "policymaker")

    def remote(self) -> str:
        return f"amqp://mover:{PASSWORD}@127.0.0.1:{urlsplit(self.cluster.broker(1).amqp_url).port}"

    def put(
        self, name: str, http: Http | None = None, uri: str = "amqp://", **more: str
    ) -> Response:
        """Defines a shovel from the queue `name` to `name.out`."""
        value = {"src-uri": "amqp://", "src-queue": name}
        value |= {"dest-uri": uri, "dest-queue": f"{name}.out"}
        path = f"/api/parameters/shovel/%2F/{name}"
        self.addCleanup(self.http.delete, path)
        return (http or self.http).put(path, {"value": value, **more})

    def link(self, name: str, state: str = "running", not_on: int = 0) -> Any:
        def find() -> Any:
            links = self.expect(200, self.http.get("/api/bellwether/links"))
            found = (it for it in links if (it["name"], it["state"]) == (name, state))
            return next((it for it in found if it["broker"] != not_on), None)

        return eventually(f"{name} is {state}", find)

    def test_a_local_end_has_only_its_owners_present_permissions(self) -> None:
        self.cluster.add_user("viewer", PASSWORD, "management")
        self.cluster.add_user("ann", PASSWORD, "policymaker", pattern="ann.*")
        viewer, ann = (self.http.as_user(name, PASSWORD) for name in ("viewer", "ann"))
        self.expect(401, self.put("ann", viewer))
        self.expect(401, self.put("bob", ann))
        self.expect(401, self.put("ann", ann, "amqp:///other"))
        self.expect(401, self.put("ann", ann, owner="mover"))
        with_file = self.remote().replace("amqp", "amqps") + f"?cacertfile={self.cluster.path}/ca"
        self.expect(401, self.put("ann", ann, with_file))
        self.expect(201, self.put("ann", ann))
        self.link("ann")
        for path in ("shovels", "parameters"):
            self.assertEqual(self.expect(200, viewer.get(f"/api/{path}")), [])

        self.cluster.cli("user", "passwd", "ann", stdin="another one\n")
        self.publish("ann", "moved")
        self.wait_for("ann.out", ["moved"])
        self.expect(204, self.http.delete("/api/users/ann"))
        eventually("it says why", lambda: "no user" in self.link("ann", "down")["reason"])

    def test_every_broker_lists_a_change_as_soon_as_it_is_answered(self) -> None:
        def targets() -> list[list[str]]:
            brokers = self.cluster.brokers
            listings = (self.expect(200, it.http.get("/api/shovels")) for it in brokers)
            return [[it["dest_queue"] for it in rows if it["name"] == "new"] for rows in listings]

        path = "/api/parameters/shovel/%2F/new"
        self.addCleanup(self.http.delete, path)
        value = {"src-uri": "amqp://", "src-queue": "new", "dest-uri": "amqp://"}
        for status, target in ((201, "new.first"), (204, "new.second")):
            self.expect(status, self.http.put(path, {"value": value | {"dest-queue": target}}))
            self.assertEqual(targets(), [[target]] * 3)
            self.link("new")
        self.expect(204, self.http.delete(path))
        self.assertEqual(targets(), [[]] * 3)

    def test_only_an_administrator_sees_a_password(self) -> None:
        self.expect(201, self.put("secret", uri=self.remote()))
        self.link("secret")
        path, mover = "/api/parameters/shovel/%2F/secret", self.http.as_user("mover", PASSWORD)
        self.assertIn(PASSWORD, str(self.http.get(path).json))
        masked = self.expect(200, mover.get(path))
        self.assertIn("masked", self.expect(400, mover.put(path, masked))["reason"])
        shown = [str(masked), str(self.http.get("/api/shovels").json)]
        shown += [self.cluster.cli("link", command) for command in ("list", "definitions")]
        shown += [Path(broker.log).read_text() for broker in self.cluster.brokers]
        self.assertNotIn(PASSWORD, "".join(shown))

    def test_a_password_after_an_encoded_colon_logs_in_and_is_masked(self) -> None:
        uri = self.remote().replace(f":{PASSWORD}", f"%3A{PASSWORD}")
        self.expect(201, self.put("encoded", uri=uri))
        self.link("encoded")
        mover = self.http.as_user("mover", PASSWORD)
        masked = self.expect(200, mover.get("/api/parameters/shovel/%2F/encoded"))
        self.assertNotIn(PASSWORD, str(masked) + self.cluster.cli("link", "definitions"))

    def test_link_hosts_refuses_new_links_and_stops_running_ones(self) -> None:
        self.expect(201, self.put("dials", uri=self.remote()))
        self.link("dials")
        self.cluster.cli("cluster", "config", "set", "link-hosts", "none")
        self.assertIn("link-hosts", self.link("dials", "down")["reason"])
        eventually("it is refused", lambda: self.put("dials", uri=self.remote()).status == 400)
        self.cluster.cli("cluster", "config", "unset", "link-hosts")
        self.link("dials")

    def test_a_link_leaves_a_drained_broker_and_survives_a_killed_one(self) -> None:
        self.expect(201, self.put("moving"))
        first = self.link("moving")["broker"]
        self.publish("moving", "1")
        self.cluster.cli("cluster", "drain", str(first))
        self.link("moving", not_on=first)
        self.publish("moving", "2")
        self.cluster.cli("cluster", "drain", str(first), "--undo")
        eventually("it is back", lambda: self.link("moving")["broker"] == first)
        self.cluster.wait_for_restart(self.cluster.kill(first))
        self.publish("moving", "3")
        self.wait_for("moving.out", ["1", "2", "3"])

    def test_a_restarted_shovel_continues_its_count(self) -> None:
        path = "/api/parameters/shovel/%2F/three"
        value = {"src-uri": "amqp://", "src-queue": "three", "src-delete-after": 3}
        value |= {"dest-uri": "amqp://", "dest-queue": "three.out"}
        self.expect(201, self.http.put(path, {"value": value}))
        self.link("three")
        self.publish("three", "1", "2")
        eventually("it has moved two", lambda: self.link("three")["forwarded"] == 2)
        self.cluster.cli("link", "restart", "three")
        eventually("it has restarted", lambda: self.link("three")["forwarded"] == 0)
        self.publish("three", "3", "4", "5")
        eventually("it has finished", lambda: self.http.get(path).status == 404)
        self.wait_for("three", ["4", "5"])
        self.wait_for("three.out", ["1", "2", "3"])

    def test_a_blocked_link_shows_in_the_list_the_metrics_and_the_health(self) -> None:
        self.declare("full")
        self.declare("full.out", max_length=1, overflow="reject-publish")
        self.publish("full", "1", "2", "3")
        self.expect(201, self.put("full"))
        url = self.cluster.broker(self.link("full", "blocked")["broker"]).metrics_url
        self.assertIn("shovel full has been blocked", self.cluster.cli("link", "list"))
        labels = 'virtual_host="/",kind="shovel",link="full",source="full",target="full.out"'
        series = f"bellwether_link_blocked{{{labels}}} 1".encode()
        eventually("the metric is set", lambda: series in urlopen(url).read())
        issue = b"The shovel full in virtual host / is blocked"
        eventually("it is an issue", lambda: issue in self.http.get("/api/bellwether/issues").body)

    def test_a_link_over_tls_needs_a_trusted_certificate(self) -> None:
        login = ["--default-user=far", f"--default-password={PASSWORD}"]
        far = self.enterContext(Server(*login, tls=True))
        uri = f"amqps://far:{PASSWORD}@{far.addresses['amqps']}"

        self.expect(201, self.put("tls", uri=uri))
        self.assertIn("certificate", self.link("tls", "down")["reason"])
        self.expect(204, self.put("tls", uri=f"{uri}?cacertfile={far.ca}"))
        self.link("tls")
        self.publish("tls", "moved")
        self.wait_for("tls", [])

    def test_messages_of_a_restored_source_are_not_taken_for_duplicates(self) -> None:
        file = str(self.cluster.path / "old.backup")
        self.declare("old")
        self.publish("old", "saved")
        self.cluster.cli("backup", "--data", file, "--queue=old")
        self.publish("old", "later")
        self.expect(201, self.put("old"))
        self.link("old")
        self.wait_for("old.out", ["saved", "later"])

        self.expect(204, self.http.delete("/api/queues/%2F/old"))
        # The shovel declares its missing source too, and may be first.
        self.assertIn(self.http.put("/api/queues/%2F/old", {"durable": True}).status, (201, 204))
        self.cluster.cli("restore", "--data", file)
        self.publish("old", "new")
        self.wait_for("old.out", ["saved", "later", "saved", "new"])

    def test_links_return_from_a_backup_and_from_an_export(self) -> None:
        def cli(*words: str) -> Any:
            return json.loads(self.cluster.cli(*words, "--vhost=site", "--json"))

        def delete_site() -> None:
            self.expect(204, self.http.delete("/api/vhosts/site"))
            parameters = self.expect(200, self.http.get("/api/parameters"))
            self.assertEqual([one for one in parameters if one["vhost"] == "site"], [])

        cli("queue", "declare", "shared")
        cli("link", "upstream", "west", f"--from={self.remote()}/%2F", "--set=max-hops=2")
        cli("link", "federate", "all", "shared", "--apply-to=queues")
        self.link("west")
        defined, file = cli("link", "definitions"), str(self.cluster.path / "site.json")
        exported = self.expect(200, self.http.get("/api/definitions/site"))
        cli("backup", file)

        delete_site()
        self.assertEqual(cli("restore", file, "--without-links")["parameters"], 0)
        self.assertEqual(cli("restore", file)["parameters"], 1)
        self.link("west")

        delete_site()
        self.expect(204, self.http.post("/api/definitions", exported))
        self.assertEqual(cli("link", "definitions"), defined)
        self.link("west")
        again = self.expect(200, self.http.post("/api/definitions?dry_run=true", exported))
        self.assertEqual(again["changes"], [])
        delete_site()


class RestoredLinks(QueueTest):
    def test_shovels_from_streams_skip_nothing_in_a_restored_cluster(self) -> None:
        def forwarded() -> list[int]:
            links = self.expect(200, self.http.get("/api/bellwether/links"))
            return sorted(it["forwarded"] for it in links if it["state"] == "running")

        def positions() -> list[int]:
            file = self.cluster.path / "definitions.json"
            file.unlink(missing_ok=True)
            self.cluster.cli("backup", str(file))
            saved = json.loads(file.read_text())["parameters"]
            return [it["progress"]["stream_offset"] for it in saved]

        names, backup = ("busy", "idle"), str(self.cluster.path / "all")
        for name in names:
            self.declare(name, queue_type="stream")
            ends = f"--from-queue={name}", f"--to-queue={name}.out"
            self.cluster.cli("link", "shovel", name, *ends)
        eventually("both run", lambda: forwarded() == [0, 0])
        self.publish("busy", "copied")
        eventually("the position is stored", lambda: positions() == [1, 0])
        self.cluster.cli("backup", "--all", backup)

        self.cluster = Cluster(brokers=1)
        self.addCleanup(self.cluster.close)
        self.http = self.cluster.broker(1).http
        self.cluster.cli("restore", "--all", backup, "--without-links")
        for name in names:
            self.publish(name, "waiting")
        self.cluster.cli("restore", f"{backup}/0.json")
        self.wait_for("busy.out", ["copied", "waiting"])
        self.wait_for("idle.out", ["waiting"])


class WebUiLinks(BrowserTest, QueueTest):
    def test_create_restart_and_delete(self) -> None:
        self.declare(MARKUP)
        self.publish(MARKUP, "moved")
        self.log_in()
        self.visit("links")
        self.browser.click("New shovel")
        self.browser.fill(name=MARKUP, src__name=MARKUP, dest__name="out")
        self.browser.submit()
        self.browser.see(".badge", "running")
        self.browser.see("td strong", MARKUP)
        self.wait_for("out", ["moved"])
        for action in ("Restart", "Delete"):
            self.browser.click(action, "td button")
            self.browser.submit()
        self.browser.see(".empty", "No links")

        self.browser.click("New upstream")
        self.browser.fill(name="west", uri=self.cluster.broker(1).amqp_url)
        self.browser.submit()
        self.browser.see("td code", "guest:***@")
