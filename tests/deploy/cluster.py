"""Kubernetes' real control plane, without nodes. The caller must be in a network namespace of its own."""

import http.client
import json
import os
import ssl
import subprocess

from tests.support.entities import TIMEOUT, until

PORT = 6443
TOKEN = "test"


class Cluster:
    """Runs etcd and the API server until `test` ends. Pods must meet the restricted Pod Security Standard."""

    def __init__(self, test, folder):
        self.test = test
        self.folder = folder / "cluster"
        self.folder.mkdir()
        self.environment = {"PATH": os.environ["PATH"], "HOME": self.folder, "KUBECONFIG": self.folder / "config"}
        (self.folder / "tokens").write_text(f"{TOKEN},admin,admin,system:masters\n")
        (self.folder / "config").write_text(json.dumps({
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{PORT}",
                                                      "certificate-authority": "apiserver.crt"}}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }))
        subprocess.check_call(["openssl", "genrsa", "-out", self.folder / "accounts.key"])
        self.start("etcd", "--listen-client-urls=http://127.0.0.1:2379", "--advertise-client-urls=http://127.0.0.1:2379")
        server = self.start(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=.", "--token-auth-file=tokens",
            "--bind-address=127.0.0.1", f"--secure-port={PORT}", "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24",
            "--service-account-issuer=test", "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key")

        def is_ready():
            assert server.poll() is None, (self.folder / "kube-apiserver.log").read_text()
            try:
                return self.send("GET", "/readyz")[0] == self.send("GET", "/api/v1/namespaces/default")[0] == 200
            except ConnectionRefusedError:
                return False

        until(is_ready, "the API server is ready")
        self.api("serviceaccounts", "POST", {"metadata": {"name": "default"}})
        labels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        self.kubectl("label", "namespace", "default", *labels)

    def start(self, *command):
        with open(self.folder / f"{command[0]}.log", "w") as log:
            process = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)
        self.test.addCleanup(process.wait)
        self.test.addCleanup(process.kill)
        return process

    def start_controllers(self):
        """Starts the controllers that create and delete pods and volume claims."""
        self.start("kube-controller-manager", "--kubeconfig=config", "--leader-elect=false", "--secure-port=0",
                   "--controllers=statefulset,deployment,replicaset,job,pvc-protection")

    def kubectl(self, *arguments, text=None):
        """Returns kubectl's output. Raises `ValueError` if it fails or warns."""
        done = subprocess.run(["kubectl", "--warnings-as-errors", *arguments], input=text, env=self.environment,
                              capture_output=True, text=True, timeout=TIMEOUT, check=False)
        if done.returncode:
            raise ValueError(done.stderr)
        return done.stdout

    def send(self, method, path, body=None):
        connection = http.client.HTTPSConnection("127.0.0.1", PORT, timeout=TIMEOUT,
                                                 context=ssl._create_unverified_context())
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        try:
            connection.request(method, path, body and json.dumps(body),
                               {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind})
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def api(self, path, method="GET", body=None):
        """Calls the core API in the default namespace, which is much cheaper than kubectl."""
        status, reply = self.send(method, f"/api/v1/namespaces/default/{path}", body)
        assert status < 300, reply
        return json.loads(reply)
