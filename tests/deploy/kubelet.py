"""Stands in for the scheduler and for the kubelet of a cluster's only node."""

import base64
import http.client
import json
import ssl

from engine import Container, poll
from tests.support.entities import TIMEOUT


def request(url, path, arguments=None, headers=None):
    """Returns the status and the body of a GET, or with `arguments` of a POST."""
    scheme, address = url.split("://")
    if scheme == "https":
        connection = http.client.HTTPSConnection(address, timeout=TIMEOUT, context=ssl._create_unverified_context())
    else:
        connection = http.client.HTTPConnection(address, timeout=TIMEOUT)
    try:
        method, body = ("GET", None) if arguments is None else ("POST", json.dumps(arguments))
        connection.request(method, path, body, {"Content-Type": "application/json", **(headers or {})})
        response = connection.getresponse()
        return response.status, response.read().decode()
    except ConnectionRefusedError as error:
        return None, str(error)
    finally:
        connection.close()


class Pod:
    """A pod whose init containers are all sidecars."""

    def __init__(self, engine, cluster, resource):
        self.engine = engine
        self.cluster = cluster
        self.metadata, self.spec = resource["metadata"], resource["spec"]
        name = self.metadata["name"]
        self.address = engine.add_host(name, f"{name}.{self.spec.get('subdomain', 'pod')}")
        volumes = {volume["name"]: self.volume(volume) for volume in self.spec["volumes"]}
        sidecars = self.spec.get("initContainers", [])
        assert all(sidecar["restartPolicy"] == "Always" for sidecar in sidecars)
        self.containers = {}
        for each in sidecars + self.spec["containers"]:
            # A label that the pod lacks, such as its zone, gives an empty variable.
            environment = {variable["name"]: variable.get("value", "") for variable in each["env"]}
            for source in each.get("envFrom", ()):
                environment.update(self.secret(source["secretRef"]["name"]))
            mounts = [(volumes[mount["name"]], mount["mountPath"], mount.get("readOnly")) for mount in each["volumeMounts"]]
            command = each.get("command", engine.config["Entrypoint"]) + each.get("args", [])
            self.containers[Container(engine, name, command, environment, mounts)] = each

    def secret(self, name):
        return {key: base64.b64decode(value).decode() for key, value in self.cluster.api(f"secrets/{name}")["data"].items()}

    def volume(self, volume):
        name, files = f"{self.metadata['uid']}/{volume['name']}", {}
        if claim := volume.get("persistentVolumeClaim"):
            # A claim that was deleted and created again is empty.
            name = self.cluster.api(f"persistentvolumeclaims/{claim['claimName']}")["metadata"]["uid"]
        elif "secret" in volume:
            files = self.secret(volume["secret"]["secretName"])
        elif "configMap" in volume:
            files = self.cluster.api(f"configmaps/{volume['configMap']['name']}")["data"]
        folder = self.engine.volume(name, self.spec["securityContext"]["fsGroup"])
        for key, text in files.items():
            (folder / key).write_text(text)
        return folder

    def start(self):
        for container in self.containers:
            container.start()

    def passes(self, container, action):
        if "exec" in action:
            return container.succeeds(action["exec"]["command"])
        get = action["httpGet"]
        return request(f"{get['scheme'].lower()}://{self.address}:{get['port']}", get["path"])[0] == 200

    def is_ready(self):
        return all(self.passes(container, spec[probe]) for container, spec in self.containers.items()
                   for probe in ("livenessProbe", "readinessProbe") if probe in spec)

    def stop(self):
        for container, spec in reversed(self.containers.items()):
            if "lifecycle" in spec:
                assert self.passes(container, spec["lifecycle"]["preStop"])
            if self.spec["terminationGracePeriodSeconds"] <= 1:
                container.kill()
            else:
                assert container.stop() == 0


class Kubelet:
    def __init__(self, engine, cluster):
        self.engine = engine
        self.cluster = cluster
        self.pods = {}

    def sync(self):
        """Starts and stops pods as the API server says, and reports those that have become ready."""
        for resource in self.cluster.api("pods")["items"]:
            name = resource["metadata"]["name"]
            if "nodeName" not in resource["spec"]:
                binding = {"metadata": {"name": name}, "target": {"name": "node"}}
                self.cluster.api(f"pods/{name}/binding", "POST", binding)
                self.pods[name] = Pod(self.engine, self.cluster, resource)
                self.pods[name].start()
            elif "deletionTimestamp" in resource["metadata"]:
                self.pods.pop(name).stop()
                self.cluster.api(f"pods/{name}?gracePeriodSeconds=0", "DELETE")
            elif resource["status"]["phase"] == "Pending" and self.pods[name].is_ready():
                status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
                self.cluster.api(f"pods/{name}/status", "PATCH", {"status": status})

    def selected(self, selector):
        return [pod for _, pod in sorted(self.pods.items()) if selector.items() <= pod.metadata["labels"].items()]

    def wait_for_pod(self, selector):
        poll(lambda: self.sync() or self.selected(selector))
        [pod] = self.selected(selector)
        return pod

    def endpoints(self, service, port_name):
        """Returns the URLs to which a Service leads."""
        spec = self.cluster.api(f"services/{service}")["spec"]
        [port] = [port for port in spec["ports"] if port["name"] == port_name]
        return [f"{port.get('appProtocol', 'http')}://{pod.address}:{port['targetPort']}"
                for pod in self.selected(spec["selector"])]

    def exec(self, words):
        """Returns the command that does what `kubectl exec` would."""
        assert words[:2] == ["exec", "-i"] and words[3] == "--", words
        selector = json.loads(self.cluster.kubectl("get", words[2], "--output=jsonpath={.spec.selector.matchLabels}"))
        [container] = self.wait_for_pod(selector).containers
        assert container.is_running()
        return container.prefix + words[4:]
