"""Stands in for Docker, for a project that the real docker-compose has read."""

import graphlib
import ipaddress
import json
import os
import shutil
import subprocess

from engine import Container, Engine, poll

PASSWORD = "choose-one"
# The names that .ci/images gives them.
IMAGES = {"docs/deploy/container/Containerfile": "chatroom", "docs/deploy/container/shop.Containerfile": "chatroom-shop"}


def load(path):
    environment = {"PATH": os.environ["PATH"], "SHOP_SECRET": "secret", "SHOP_MANAGER_PASSWORD": PASSWORD}
    return json.loads(subprocess.check_output(["docker-compose", "--file", path, "config", "--format=json"], env=environment))


class Project:
    def __init__(self, test, folder, path):
        project = load(path)
        self.volumes = project.get("volumes", {})
        dependencies = {name: service.get("depends_on", ()) for name, service in project["services"].items()}
        self.services = {name: project["services"][name] for name in graphlib.TopologicalSorter(dependencies).static_order()}
        [image] = {IMAGES[service["build"]["dockerfile"]] for service in self.services.values()}
        [network] = project["networks"]["default"]["ipam"].get("config", [{"subnet": "192.0.2.0/24"}])
        self.engine = Engine(test, folder, image, ipaddress.ip_network(network["subnet"]))
        self.containers = {}
        self.published = {}
        for name, service in self.services.items():
            address = self.engine.add_host(name, name, (service["networks"]["default"] or {}).get("ipv4_address"))
            for port in service.get("ports", ()):
                self.published[int(port["published"])] = f"http://{address}:{port['target']}"

    def volume(self, name, target):
        """A new volume gets the owner of its mount point in the image."""
        return self.engine.volume(self.volumes[name]["name"], (self.engine.root / target.lstrip("/")).stat().st_uid)

    def create(self, name, command=None):
        service = self.services[name]
        mounts = [(self.engine.volume(name + path), path, False) for path in service.get("tmpfs", ())]
        for source, _, _ in mounts:
            source.chmod(0o1777)
        for volume in service["volumes"]:
            source = volume["source"] if volume["type"] == "bind" else self.volume(volume["source"], volume["target"])
            mounts.append((source, volume["target"], volume.get("read_only")))
        command = (service["entrypoint"] or self.engine.config["Entrypoint"]) + (command or service["command"])
        environment = {name: value for name, value in service.get("environment", {}).items() if value is not None}
        return Container(self.engine, name, command, environment, mounts, init=service.get("init"))

    def wait_until_healthy(self, name):
        if check := self.services[name].get("healthcheck"):
            poll(self.containers[name].succeeds, check["test"][1:])

    def up(self, *names):
        for name in names or self.services:
            for dependency in self.services[name].get("depends_on", ()):
                self.up(dependency)
            if name not in self.containers:
                self.containers[name] = self.create(name)
                self.containers[name].start()
        for name in names or self.services:
            self.wait_until_healthy(name)

    def stop(self, *names):
        """Returns the exit status of each service that was running."""
        chosen = [name for name in reversed(self.services) if name in (names or self.services)]
        return [(name, self.containers.pop(name).stop()) for name in chosen if name in self.containers]

    def docker(self, words):
        """Carries out a command line of docker. Returns a command that remains to be run, if there is one."""
        if words[0] == "compose":
            # This rejects unknown options, and needs no engine.
            subprocess.check_call(["docker-compose", words[1], "--help", *words[2:]], stdout=subprocess.DEVNULL)
        if words[:5] == ["compose", "run", "--rm", "--no-deps", "-T"]:
            container = self.create(words[5], words[6:])
            return container.prefix + container.command
        if words[:3] == ["compose", "up", "--wait"]:
            self.up(*words[3:])
        elif words[:2] in (["compose", "stop"], ["compose", "down"]):
            self.stop(*words[2:])
        elif words[:3] == ["volume", "rm", "--force"]:
            assert not self.containers, "the volume may be in use"
            shutil.rmtree(self.engine.volume(words[3]))
        else:
            raise NotImplementedError(words)
        return None
