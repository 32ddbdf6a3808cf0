"""A session of the web UI on brokers other than the one that checked its login."""

from dataclasses import replace

from harness import ClusterTest, Http, eventually
from harness.issuer import Issuer
from harness.server import Server, coordinator_flag

PASSWORD = "correct horse"


class Roaming(ClusterTest):
    """`bellwether dev` accepts no tokens, so the tests use brokers that join it."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.issuer = cls.enterClassContext(Issuer())
        _, cls.home = cls.start_broker(2)
        _, cls.other = cls.start_broker(3)

    @classmethod
    def start_broker(cls, broker_id):
        flags = [coordinator_flag(cls.cluster), "--log=error"]
        server = Server(*flags, broker_id=broker_id, config=cls.issuer.settings())
        cls.enterClassContext(server)
        return server, Http(f"http://{server.addresses['http']}", login=None)

    def add_user(self, name):
        self.cluster.add_user(name, PASSWORD, "monitoring")

    def log_in(self, name, password=PASSWORD, home=None):
        """Returns the session at its home, and at another broker."""
        home = home or self.home
        response = home.post("/api/session", {"username": name, "password": password})
        token = self.expect(200, response)["csrf_token"]
        cookie = response.headers["Set-Cookie"].split(";")[0]
        here = home.with_headers({"Cookie": cookie, "X-CSRF-Token": token})
        there = replace(here, url=self.other.url)
        self.assertEqual(self.expect(200, there.get("/api/session"))["csrf_token"], token)
        return here, there

    def test_a_logout_on_either_broker_ends_the_session_on_both(self):
        self.add_user("leaving")
        for place in (0, 1):
            session = self.log_in("leaving")
            wrong_token = session[place].with_headers({"X-CSRF-Token": "wrong"})
            self.expect(403, wrong_token.delete("/api/session"))
            self.expect(204, session[place].delete("/api/session"))
            for broker in session:
                self.expect(401, broker.get("/api/whoami"))

    def test_a_new_password_and_a_deletion_end_the_session(self):
        for change in ("passwd", "delete"):
            self.add_user(change)
            here, there = self.log_in(change)
            self.cluster.cli("user", change, change, stdin="another password\n")
            eventually("it ends", lambda there=there: there.get("/api/whoami").status == 401)
            self.expect(401, here.get("/api/whoami"))

    def test_the_user_of_an_identity_provider_has_the_same_rights_everywhere(self):
        token = self.issuer.token(sub="ada", scope="broker.read:*/* broker.tag:monitoring")
        here, there = self.log_in("", token)
        self.assertEqual(there.get("/api/session").json, here.get("/api/session").json)
        self.expect(200, there.get("/api/queues"))
        self.expect(403, there.put("/api/queues/%2F/refused", {}))

    def test_an_altered_cookie_is_no_session(self):
        self.add_user("altered")
        _, there = self.log_in("altered")
        name, secret = there.headers["Cookie"].split("=2.")
        for value in (secret, f"1.{secret}", f"3.{secret}", f"99.{secret}", "2.", "2.x", "."):
            self.expect(401, there.with_headers({"Cookie": f"{name}={value}"}).get("/api/whoami"))

    def test_a_user_can_log_in_again_when_the_sessions_broker_is_dead(self):
        self.add_user("orphan")
        server, home = self.start_broker(4)
        _, there = self.log_in("orphan", home=home)
        server.kill()
        self.assertIn(there.get("/api/whoami").status, (401, 503))
        self.assertIn("Max-Age=0", there.delete("/api/session").headers["Set-Cookie"])
        self.log_in("orphan", home=there)
