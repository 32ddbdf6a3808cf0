"""A real Kubernetes control plane, on the loopback device of the tests' network namespace."""

import json
import secrets
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from container import REMOTE

PORT = 6443
TIMEOUT_SECONDS = 600
CONTROLLERS = (
    "statefulset,job,cronjob,garbagecollector,pvc-protection,serviceaccount,root-ca-cert-publisher"
)
NODES = {"node-a": "zone-a", "node-b": "zone-b", "node-c": "zone-c"}


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting until {what}")
        time.sleep(0.5)


class ControlPlane:
    """Its processes end with the tests' process namespace."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.kubeconfig = directory / "kubeconfig"
        self._token = secrets.token_hex()
        self._processes: list[subprocess.Popen[bytes]] = []
        self._write_credentials()
        self._tls = ssl.create_default_context(cafile=directory / "ca.crt")
        self._start("etcd --data-dir=etcd")
        self._start(
            f"kube-apiserver --bind-address={REMOTE} --advertise-address={REMOTE} "
            f"--secure-port={PORT} --etcd-servers=http://127.0.0.1:2379 "
            "--tls-cert-file=api.crt --tls-private-key-file=api.key --token-auth-file=tokens "
            "--authorization-mode=RBAC --service-cluster-ip-range=203.0.113.0/24 "
            "--service-account-issuer=test --service-account-key-file=api.key "
            "--service-account-signing-key-file=api.key"
        )
        wait_until("the API server is ready", self._is_ready)
        self._start(
            "kube-controller-manager --kubeconfig=kubeconfig --root-ca-file=ca.crt "
            f"--leader-elect=false --secure-port=0 --controllers={CONTROLLERS}"
        )
        for node, zone in NODES.items():
            metadata = {"name": node, "labels": {"topology.kubernetes.io/zone": zone}}
            self.call("POST", "/api/v1/nodes", {"metadata": metadata})

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def create(self, manifest: Any, query: str = "") -> None:
        version, kind = manifest["apiVersion"], manifest["kind"]
        group = "/api/v1" if version == "v1" else f"/apis/{version}"
        resource = next(each for each in self.get(group)["resources"] if each["kind"] == kind)
        scope = f"/namespaces/{manifest['metadata']['namespace']}" if resource["namespaced"] else ""
        self.call("POST", f"{group}{scope}/{resource['name']}{query}", manifest)

    def call(self, method: str, path: str, body: object = None) -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        request = urllib.request.Request(
            f"https://{REMOTE}:{PORT}{path}",
            data=None if body is None else json.dumps(body).encode(),
            headers={"Authorization": f"Bearer {self._token}", "Content-Type": kind},
            method=method,
        )
        try:
            with urllib.request.urlopen(request, context=self._tls, timeout=60) as response:
                is_json = response.headers.get_content_type() == "application/json"
                return json.load(response) if is_json else response.read()
        except urllib.error.HTTPError as error:
            error.add_note(f"{method} {path}: {error.read().decode()}")
            raise

    def _is_ready(self) -> bool:
        for process in self._processes:
            assert process.poll() is None, f"{process.args!r} has exited"
        try:
            return bool(self.get("/readyz") == b"ok")
        except OSError:
            return False

    def _start(self, command: str) -> None:
        words = command.split()
        with (self.directory / f"{words[0]}.log").open("w") as log:
            process = subprocess.Popen(words, cwd=self.directory, stdout=log, stderr=log)
        self._processes.append(process)

    def _write_credentials(self) -> None:
        for options in [
            "-subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign",
            (
                "-subj /CN=api -keyout api.key -out api.crt -CA ca.crt -CAkey ca.key "
                f"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{REMOTE}"
            ),
        ]:
            command = f"openssl req -x509 -newkey rsa:2048 -nodes {options}"
            subprocess.run(command.split(), cwd=self.directory, check=True, capture_output=True)
        (self.directory / "tokens").write_text(f"{self._token},test,test,system:masters\n")
        cluster = {"server": f"https://{REMOTE}:{PORT}", "certificate-authority": "ca.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))
