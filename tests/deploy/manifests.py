"""Submits every manifest in docs/deploy to Kubernetes' API server or to docker-compose. As root:

    .ci/release manifests
"""

import json
import re
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import compose
from cluster import Cluster
from engine import isolated_main
from tests.support import ROOT

DEPLOY = ROOT / "docs/deploy"
VERSION = re.search(r'^version = "(.+)"$', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
# The longest time that src/commands/health.rs allows, in seconds.
HEALTH = 6
# Lets the server accept cert-manager's resource, but has no schema for it.
CERTIFICATE = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: certificates.cert-manager.io}
spec:
  group: cert-manager.io
  scope: Namespaced
  names: {kind: Certificate, plural: certificates}
  versions:
    - {name: v1, served: true, storage: true,
       schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
"""


class Manifests(unittest.TestCase):
    def test_the_api_server_accepts_every_manifest_and_no_broken_one(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.cluster = Cluster(self, Path(folder.name))
        self.cluster.kubectl("apply", "--filename=-", text=CERTIFICATE)
        self.cluster.kubectl("wait", "--for=condition=established", "crd/certificates.cert-manager.io")

        for path in DEPLOY.glob("*.yaml"):
            with self.subTest(path.name):
                self.submit(f"--filename={path}")
        for path in DEPLOY.glob("*/kustomization.yaml"):
            with self.subTest(path.parent.name):
                self.submit(f"--kustomize={path.parent}")

        shop = self.cluster.kubectl("kustomize", DEPLOY / "kubernetes-shop")
        for right, wrong, complaint in [
            ("readinessProbe:", "readynessProbe:", "unknown field"),
            ("mountPath: /state\n          name: state", "mountPath: /state\n          name: stale", "Not found"),
            ("runAsNonRoot: true", "runAsNonRoot: false", "violate PodSecurity"),
        ]:
            with self.subTest(wrong), self.assertRaisesRegex(ValueError, complaint):
                self.submit("--filename=-", shop.replace(right, wrong))

    def submit(self, source, text=None):
        create = ["create", "--dry-run=server", "--validate=strict"]
        for line in self.cluster.kubectl(*create, "--output=jsonpath={@}{'\\n'}", source, text=text).splitlines():
            resource = json.loads(line)
            spec = resource.get("spec", {})
            spec = spec.get("jobTemplate", {"spec": spec})["spec"]
            if resource["kind"] == "CronJob":
                self.assertEqual(resource["spec"].get("timeZone"), "Etc/UTC", "summer time could skip a run")
            if resource["kind"] == "StatefulSet":
                self.assertEqual(spec["podManagementPolicy"], "Parallel", "server 0 would wait for the others")
            if pod := spec.get("template", {}).get("spec"):
                # The server validates a StatefulSet's template only when a pod is created from it.
                for claim in spec.get("volumeClaimTemplates", ()):
                    name = claim["metadata"]["name"]
                    pod["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
                whole = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": pod}
                self.cluster.kubectl(*create, "--filename=-", text=json.dumps(whole))
                self.check_containers(pod)

    def check_containers(self, pod):
        """Checks what is valid for Kubernetes, but would not work with Chatroom."""
        for container in pod.get("initContainers", []) + pod["containers"]:
            # Without a tag, or with `latest`, a cluster ignores the image that it was given.
            self.assertEqual(container["image"].partition(":")[2], VERSION)
            if container["name"] == "admin":
                self.assertIn("/tmp", [mount["mountPath"] for mount in container["volumeMounts"] if not mount.get("readOnly")])
            for probe in {"livenessProbe", "readinessProbe", "startupProbe"}.intersection(container):
                self.assertGreaterEqual(container[probe]["timeoutSeconds"], HEALTH, f"{probe} gives up too soon")

    def test_compose_accepts_every_file_and_selinux_allows_its_mounts(self):
        for path in DEPLOY.glob("*/compose.yaml"):
            for name, service in compose.load(path)["services"].items():
                for volume in service["volumes"]:
                    if volume["type"] == "bind":
                        self.assertEqual(volume["bind"].get("selinux"), "z", f"{name} in {path}")

    def test_the_admin_commands_of_compose_can_write_temporary_files(self):
        service = compose.load(DEPLOY / "compose-shop/compose.yaml")["services"]["backup"]
        writable = [volume["target"] for volume in service["volumes"] if not volume.get("read_only")]
        self.assertIn(service.get("environment", {}).get("TMPDIR", "/tmp"), writable)

    def test_the_manual_pushes_the_image_that_the_manifests_name(self):
        manual = (ROOT / "docs/operating/containers.md").read_text()
        built, pushed, named = re.search(r"docker build .* -t (\S+) \.\ndocker push (\S+)\n.*newName: (.+?)}", manual).groups()
        self.assertEqual([built, pushed], [f"{named}:{VERSION}"] * 2)


if __name__ == "__main__":
    isolated_main("the manifests")
