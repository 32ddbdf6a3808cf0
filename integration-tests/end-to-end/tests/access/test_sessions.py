"""Logins, sessions and the defences against other sites."""

from harness import ClusterTest, eventually

PASSWORD = "correct horse"


class SessionTest(ClusterTest):
    def log_in(self, name="guest", password="guest"):
        """Returns a caller with only the cookie, and one with the CSRF token too."""
        browser = self.http.anonymous()
        response = browser.post("/api/session", {"username": name, "password": password})
        token = self.expect(200, response)["csrf_token"]
        browser = browser.with_headers({"Cookie": response.headers["Set-Cookie"].split(";")[0]})
        return browser, browser.with_headers({"X-CSRF-Token": token})

    def test_the_api_needs_a_login_and_the_pages_do_not(self):
        for path in ["/api/whoami", "/api/no-such-route"]:
            response = self.http.anonymous().get(path)
            self.expect(401, response)
            self.assertIn("Basic", response.headers["WWW-Authenticate"])
        self.expect(200, self.http.anonymous().get("/"))
        self.expect(404, self.http.get("/api/no-such-route"))

    def test_a_wrong_password_and_an_unknown_user_get_the_same_answer(self):
        self.cluster.add_user("known", PASSWORD, "monitoring")
        wrong = self.expect(401, self.http.as_user("known", "secret-guess").get("/api/whoami"))
        self.assertEqual(wrong, self.expect(401, self.http.as_user("who", "x").get("/api/whoami")))
        self.expect(200, self.http.as_user("known", PASSWORD).get("/api/whoami"))
        with open(self.cluster.broker(1).log) as file:
            log = file.read()
        self.assertIn("login failed", log)
        self.assertNotIn("secret-guess", log)

    def test_a_user_without_a_tag_is_refused(self):
        self.cluster.add_user("application", PASSWORD)
        refusal = self.expect(401, self.http.as_user("application", PASSWORD).get("/api/whoami"))
        self.assertEqual(refusal["reason"], "Not management user")

    def test_each_of_rabbitmqs_tags_admits_a_user(self):
        for tag in ["management", "policymaker", "monitoring", "administrator"]:
            self.expect(201, self.http.put(f"/api/users/{tag}", {"password": PASSWORD, "tags": tag}))
            _, ui = self.log_in(tag, PASSWORD)
            self.assertEqual(self.expect(200, ui.get("/api/session"))["tags"], [tag])

    def test_the_cookie_is_hidden_from_scripts_and_named_after_the_cluster(self):
        response = self.http.post("/api/session", {"username": "guest", "password": "guest"})
        cookie, *attributes = response.headers["Set-Cookie"].split("; ")
        cluster = self.http.get("/api/cluster-name").json["name"].removeprefix("bellwether-")
        self.assertTrue(cookie.startswith(f"bellwether-session-{cluster}="), cookie)
        self.assertEqual(set(attributes), {"Path=/", "HttpOnly", "SameSite=Strict"})

    def test_a_change_needs_the_csrf_token_of_its_own_session(self):
        browser, ui = self.log_in()
        other_token = self.log_in()[1].headers["X-CSRF-Token"]
        path = "/api/queues/%2F/csrf"
        self.expect(403, browser.put(path, {}))
        self.expect(403, browser.with_headers({"X-CSRF-Token": other_token}).put(path, {}))
        self.expect(404, browser.get(path))
        self.expect(201, ui.put(path, {}))

    def test_logging_out_ends_the_session_without_a_login_dialog(self):
        _, ui = self.log_in()
        self.expect(204, ui.delete("/api/session"))
        # Credentials that the browser has cached do not stand in for the session.
        for path in ["/api/session", "/api/whoami"]:
            response = ui.as_user("guest", "guest").get(path)
            self.expect(401, response)
            self.assertNotIn("WWW-Authenticate", response.headers)

    def test_a_session_follows_tag_changes(self):
        self.cluster.add_user("demoted", PASSWORD, "administrator")
        _, ui = self.log_in("demoted", PASSWORD)
        self.expect(200, ui.get("/api/users"))
        self.cluster.cli("user", "tags", "demoted", "monitoring", "--force")
        self.expect(403, ui.get("/api/users"))
        self.assertEqual(self.expect(200, ui.get("/api/session"))["tags"], ["monitoring"])

    def test_a_session_ends_when_the_password_changes(self):
        self.cluster.add_user("rotated", PASSWORD, "monitoring")
        _, ui = self.log_in("rotated", PASSWORD)
        self.expect(200, ui.get("/api/queues/%2F"))
        self.cluster.cli("user", "passwd", "rotated", stdin="another password\n")
        self.expect(401, ui.get("/api/queues/%2F"))
        self.expect(401, self.http.as_user("rotated", PASSWORD).get("/api/queues/%2F"))
        self.expect(200, self.http.as_user("rotated", "another password").get("/api/queues/%2F"))

    def test_a_session_does_not_pass_to_a_new_user_of_the_same_name(self):
        self.cluster.add_user("replaced", PASSWORD, "monitoring")
        _, ui = self.log_in("replaced", PASSWORD)
        self.cluster.cli("user", "delete", "replaced")
        self.cluster.add_user("replaced", PASSWORD, "monitoring")
        self.expect(401, ui.get("/api/whoami"))

    def test_pages_of_other_origins_cannot_use_cached_credentials(self):
        path = "/api/queues/%2F/cross-site"
        for headers in [
            {"Sec-Fetch-Site": "cross-site"},
            {"Sec-Fetch-Site": "same-site"},
            {"Origin": "http://other.example"},
            {"Origin": "http://127.0.0.1:1"},
            {"Origin": "null"},
        ]:
            self.expect(403, self.http.with_headers(headers).put(path, {}))
        self.expect(201, self.http.with_headers({"Origin": self.http.url}).put(path, {}))

    def test_guest_cannot_come_through_another_name_or_a_proxy(self):
        self.expect(403, self.http.with_headers({"Host": "other.example"}).get("/api/whoami"))
        self.expect(200, self.http.with_headers({"Host": "localhost:1"}).get("/api/whoami"))
        proxied = self.http.with_headers({"X-Forwarded-For": "192.0.2.1"})
        self.expect(401, proxied.get("/api/whoami"))

    def test_a_loopback_only_user_cannot_come_through_a_proxy(self):
        user = {"name": "local", "password": PASSWORD, "tags": "monitoring", "loopback_only": True}
        self.assertLess(self.http.post("/api/definitions", {"users": [user]}).status, 300)
        local = self.http.as_user("local", PASSWORD)
        eventually("the user can log in", lambda: local.get("/api/whoami").status == 200)
        self.expect(401, local.with_headers({"Forwarded": "for=192.0.2.1"}).get("/api/whoami"))

    def test_every_response_has_the_security_headers(self):
        for path in ["/", "/api/whoami", "/api/no-such-route"]:
            headers = self.http.get(path).headers
            self.assertIn("frame-ancestors 'none'", headers["Content-Security-Policy"])
            self.assertNotIn("unsafe", headers["Content-Security-Policy"])
            self.assertEqual(headers["X-Content-Type-Options"], "nosniff")
            self.assertEqual(headers["Cache-Control"], "no-cache" if path == "/" else "no-store")

    def test_an_unchanged_page_is_not_sent_again(self):
        etag = self.http.get("/").headers["ETag"]
        self.expect(304, self.http.with_headers({"If-None-Match": etag}).get("/"))
