"""A session of the web UI on brokers other than the one that checked its login."""

import subprocess
from dataclasses import replace
from pathlib import Path

from harness import ClusterTest, Http, binary, eventually
from issuer import Issuer

PASSWORD = "correct horse"


class Roaming(ClusterTest):
    """`bellwether dev` accepts no tokens, so the tests use brokers that join it."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.issuer = cls.enterClassContext(Issuer())
        (cls.cluster.path / "oauth.toml").write_text(cls.issuer.settings())
        _, cls.home = cls.start_broker(2)
        _, cls.other = cls.start_broker(3)

    @classmethod
    def start_broker(cls, broker_id):
        path = cls.cluster.path
        first = Path(f"/proc/{cls.cluster.broker(1).pid}/cmdline").read_text().split("\0")
        coordinator = first[first.index("--embedded-coordinator") + 1]
        command = [binary(), "serve", f"--config={path}/oauth.toml", f"--id={broker_id}"]
        command += [f"--embedded-coordinator={coordinator}", f"--data={path}/{broker_id}"]
        command += [f"--{port}listen=127.0.0.1:0" for port in ("", "peer-", "http-")]
        command += ["--prepare-bytes=0", "--exit-with-stdin", "--log=error"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        process = cls.enterClassContext(subprocess.Popen(command, text=True, **pipes))
        cls.addClassCleanup(process.kill)
        ready = process.stdout.readline().strip().split(" is ready: ")[1]
        ports = dict(part.split(" ") for part in ready.split(", "))
        return process, Http(f"http://{ports['http']}", login=None)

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
        process, home = self.start_broker(4)
        _, there = self.log_in("orphan", home=home)
        process.kill()
        process.wait()
        self.assertIn(there.get("/api/whoami").status, (401, 503))
        self.assertIn("Max-Age=0", there.delete("/api/session").headers["Set-Cookie"])
        self.log_in("orphan", home=there)
