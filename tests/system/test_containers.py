"""The files for Compose and Kubernetes in config/, without a container engine.

A container is a network namespace, in which its command runs with the variables and the user of the
Containerfile. Volumes are folders, and a hosts file takes the place of the engine's DNS.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from support.commands import CALL_S, clean_environ
from support.examples import DOCS, fenced
from support.namespaces import cable, machines
from support.programs import require
from support.services import listed
from support.unprivileged import as_user
from support.waiting import until

CONFIG = Path(__file__).parents[2] / "config"
SOCKET_DIR = "/run/scuttled"


def instructions(name):
    """Return the arguments of each instruction with this name in the Containerfile."""
    return re.findall(rf"(?m)^{name} (.*)", (CONFIG / "Containerfile").read_text())


IMAGE_ENV = dict(line.split("=") for line in instructions("ENV"))
ENTRYPOINT, CMD = (json.loads(*instructions(name)) for name in ("ENTRYPOINT", "CMD"))
HEALTH_CHECK = json.loads(instructions("HEALTHCHECK")[0].partition(" CMD ")[2])
UID, GID = map(int, instructions("USER")[0].split(":"))


class Host:
    """Runs containers, each on a machine of one network."""

    def __init__(self, fleet, machines):
        self.fleet = fleet
        self.machines, self.apps = machines[:3], machines[3:]
        self.hosts = fleet.directory / "hosts"
        self.resolver = fleet.directory / "resolv.conf"
        self.resolver.write_text("nameserver 127.0.0.1\n")

    def connect(self, subnet, names):
        """Give each machine a new address that begins with `subnet`. Those of daemons get names."""
        for number, machine in enumerate(self.machines + self.apps, 1):
            machine.address = f"{subnet}{number}"
            machine.ip("addr flush dev eth0")
            machine.ip(f"addr add {machine.address}/24 dev eth0")
        named = zip(self.machines, names, strict=True)
        self.hosts.write_text("".join(f"{machine.address} {name}\n" for machine, name in named))

    def volume(self, name, owner):
        """Return the folder of a volume. Its path is short enough for a socket."""
        folder = self.fleet.sockets / name
        folder.mkdir(exist_ok=True)
        os.chown(folder, *owner)
        return folder

    def container(self, name, machine, command, env, mounts):
        """Return a container that is not started. `mounts` has a folder for each mount point."""
        container = self.fleet.daemon(name, start=False)
        container.serve_env |= {key: mounted(text, mounts) for key, text in env.items()}
        container.socket = container.serve_env["SCUTTLED_SOCKET"]
        container.env["SCUTTLED_SOCKET"] = container.socket
        container.args = []
        # The fleet appends the path of scuttled, which the shell ignores.
        script = f"mount --bind {self.resolver} /etc/resolv.conf && "
        script += f'mount --bind {self.hosts} /etc/hosts && exec "${{@:1:$#-1}}"'
        container.prefix = [*machine.prefix, "unshare", "-m", "bash", "-c", script, "bash"]
        container.prefix += [*as_user(UID, GID), *(mounted(word, mounts) for word in command)]
        return container


def mounted(text, mounts):
    """Replace each mount point in a text by its folder."""
    points = "|".join(sorted(mounts, key=len, reverse=True))
    return re.sub(f"({points})(?![\\w-])", lambda found: str(mounts[found[0]]), text)


@pytest.fixture
def host(fleet):
    fleet.sockets.chmod(0o755)
    with machines("switch", "a", "b", "c", "web1", "web2", "client") as (switch, *others):
        switch.ip("link add br0 up type bridge")
        for machine in others:
            port, _ = cable(switch, "", machine, "")
            switch.ip(f"link set {port} master br0")
        yield Host(fleet, others)


def check_cluster(nodes, value):
    """Check that these nodes are all members, use TLS, and pass on a write."""
    names = [node.name for node in nodes]
    for node in nodes:
        node.wait("--up", "--peers", "2", "--synced")
        until(lambda node=node: sorted(row["name"] for row in node.members()) == names, names)
        assert node.ask("status")["links_in_the_clear"] == 0
    nodes[0].cli("set", "greeting", value)
    nodes[-1].wait("--key", f"greeting={value}")
    for node in nodes:
        until(lambda node=node: node.ask("status")["healthy"], f"{node.name} to be healthy")


def create_service(host, name, service, machine):
    """Return the container of a service of Compose."""
    mounts = {SOCKET_DIR: host.volume(f"{name}-run", (UID, GID))}
    for volume, point, *_ in (text.split(":") for text in service.get("volumes", [])):
        mounts[point] = host.volume(volume, (UID, GID))
    for knob, value in service.get("sysctls", {}).items():
        machine.set_knob(knob.replace(".", "/"), value)
    command = [*service.get("entrypoint", ENTRYPOINT), *service.get("command", CMD)]
    env = IMAGE_ENV | service.get("environment", {})
    return host.container(name, machine, command, env, mounts)


def check_application(host, node, containers):
    """Check that both replicas are listed at their own addresses, and the client reaches one."""
    for container in containers:
        container.serve_env["no_proxy"] = "*"
        container.start(wait=False)
    wanted = {machine.address for machine in host.apps[:2]}
    until(lambda: {each.address for each in listed(node) if each.is_answer} == wanted, wanted)
    until(lambda: "web: 200" in containers[-1].log(), "the client to reach web")


def test_the_example_for_compose_registers_and_is_found_by_dns(host):
    services = yaml.safe_load((CONFIG / "compose.yaml").read_text())["services"]
    example = yaml.safe_load((CONFIG / "compose.example.yaml").read_text())
    web, client, node2 = example["services"].values()
    node2["environment"] |= services["node2"]["environment"]
    [network] = example["networks"]["default"]["ipam"]["config"]
    host.connect(network["subnet"].removesuffix("0/24"), ["node1", "node2", "node3"])
    a, b, _ = host.machines
    b.ip(f"addr add {node2['networks']['default']['ipv4_address']}/24 dev eth0")
    create_service(host, "node1", services["node1"], a).start()
    (invite := create_service(host, "invite", services["invite"], a)).start(wait=False)
    assert invite.ended() == 0
    (node := create_service(host, "node2", services["node2"] | node2, b)).start()
    node.wait("--peers", "1", "--synced")
    host.resolver.write_text(f"nameserver {client['dns'][0]}\n")
    apps = zip([web] * web["deploy"]["replicas"] + [client], host.apps, strict=True)
    check_application(host, node, [create_service(host, at.name, app, at) for app, at in apps])


def test_the_compose_file_forms_a_cluster_that_survives_down_and_up(host):
    services = yaml.safe_load((CONFIG / "compose.yaml").read_text())["services"]
    names = [name for name, service in services.items() if "network_mode" not in service]
    containers = {}
    for name, service in services.items():
        machine = host.machines[names.index(name) if name in names else 0]
        containers[name] = create_service(host, name, service, machine)
    nodes = [containers[name] for name in names]

    def up(name):
        if name in started:
            return
        started.add(name)
        needs = services[name].get("depends_on", [])
        for other in needs:
            up(other)
            if isinstance(needs, dict) and containers[other].is_running:
                assert needs[other] == {"condition": "service_completed_successfully"}
                assert containers[other].ended() == 0
        containers[name].start(wait=False)

    for subnet in (1, 2):
        host.connect(f"10.0.{subnet}.", names)
        started = set()
        for name in reversed(services):  # only depends_on may decide the order
            up(name)
        check_cluster(nodes, f"hello-{subnet}")
        assert nodes[0].run(*HEALTH_CHECK[1:])[0] == 0
        assert [node.stop() for node in nodes] == [0, 0, 0]
    assert nodes[0].run(*HEALTH_CHECK[1:])[0] != 0
    assert containers["invite"].log() == ""  # no secret for `docker compose logs`


def create_secret(folder):
    """Run the script of the manual. Returns the name of its Secret, and its files."""
    script = 'kubectl() { echo "$@"; }\n' + fenced(
        DOCS / "reference/operations.md", "# kubernetes.sh"
    )
    how = {"cwd": folder, "env": clean_environ(folder), "timeout": CALL_S, "text": True}
    printed = subprocess.check_output(["bash", "-ec", script], **how)
    (name,) = re.findall(r"create secret generic (\S+)", printed)
    return name, [folder / file for file in re.findall(r"--from-file=(\S+)", printed)]


def create_pod(host, machine, spec, secrets):
    """Create the volumes of a pod and run its init container. Returns its main container."""
    volumes = {}
    for volume in spec["volumes"]:
        volumes[volume["name"]] = folder = host.volume(f"{machine.name}-{volume['name']}", (0, 0))
        if secret := volume.get("secret"):
            for file in secrets[secret["secretName"]]:
                copy = shutil.copy(file, folder)
                os.chown(copy, 0, spec["securityContext"]["fsGroup"])
                os.chmod(copy, secret["defaultMode"])

    def mounts(container):
        return {each["mountPath"]: volumes[each["name"]] for each in container["volumeMounts"]}

    [init], [main] = spec["initContainers"], spec["containers"]
    added = "".join(f",+{name.lower()}" for name in init["securityContext"]["capabilities"]["add"])
    command = [mounted(word, mounts(init)) for word in init["command"]]
    subprocess.run(["setpriv", f"--bounding-set=-all{added}", *command], check=True)
    state = mounts(main)[IMAGE_ENV["SCUTTLED_DATA"]]
    assert not state.stat().st_mode & 0o007, "other users of the host can read the data"
    return create_container(host, machine, main, mounts(main))


def create_container(host, machine, spec, mounts):
    """Return a container of a pod, with the variables that the kubelet would set and expand."""
    env = dict(IMAGE_ENV)
    fields = {"spec.nodeName": machine.name, "status.podIP": machine.address}
    for each in spec.get("env", []):
        env[each["name"]] = each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
    words = [*spec.get("command", ENTRYPOINT), *spec.get("args", CMD)]
    command = [re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], word) for word in words]
    return host.container(machine.name, machine, command, env, mounts)


def passes(probe, container, machine, address):
    """Return True if an HTTP probe of a container passes, asked from a machine."""
    request = container[probe]["httpGet"]
    ports = {each["name"]: each["containerPort"] for each in container["ports"]}
    script = f"""
from http.client import HTTPConnection
connection = HTTPConnection({address!r}, {ports[request["port"]]})
connection.request("GET", {request["path"]!r})
print(connection.getresponse().status)
"""
    command = [*machine.prefix, sys.executable, "-c", script]
    return subprocess.run(command, capture_output=True, timeout=CALL_S).stdout == b"200\n"


@pytest.mark.parametrize("subnets", [("10.0.1.", "10.0.2."), ("fd01::", "fd02::")])
def test_the_daemonset_forms_a_cluster_that_survives_new_pods(host, tmp_path, subnets):
    service, daemonset = yaml.safe_load_all((CONFIG / "daemonset.yaml").read_text())
    template = daemonset["spec"]["template"]
    assert service["spec"]["selector"] == template["metadata"]["labels"]
    assert service["spec"]["clusterIP"] == "None"
    assert service["spec"]["publishNotReadyAddresses"]
    assert template["spec"]["tolerations"] == [{"operator": "Exists"}]
    secrets = dict([create_secret(tmp_path)])
    pods = [create_pod(host, machine, template["spec"], secrets) for machine in host.machines]
    [main] = template["spec"]["containers"]

    for subnet in subnets:
        host.connect(subnet, [service["metadata"]["name"]] * 3)
        kubelet = (main, host.machines[1], host.machines[0].address)
        pods[0].start()
        until(lambda kubelet=kubelet: passes("startupProbe", *kubelet), "the first pod to start")
        assert passes("livenessProbe", *kubelet)
        assert not passes("readinessProbe", *kubelet)
        for pod in pods[1:]:
            pod.start(wait=False)
        check_cluster(pods, f"hello-{subnet}")
        assert passes("readinessProbe", *kubelet)
        assert [pod.stop() for pod in pods] == [0, 0, 0]


@pytest.mark.parametrize("subnet", ["10.0.1.", "fd01::"])
def test_the_example_for_kubernetes_registers_and_is_found_by_dns(host, tmp_path, subnet):
    """dnsmasq takes the place of CoreDNS and of the Service."""
    require("dnsmasq")
    _, daemonset = yaml.safe_load_all((CONFIG / "daemonset.yaml").read_text())
    service, web, client = yaml.safe_load_all((CONFIG / "kubernetes.example.yaml").read_text())
    template, spec = daemonset["spec"]["template"], web["spec"]["template"]["spec"]
    assert service["spec"]["selector"] == template["metadata"]["labels"]
    assert spec["volumes"][0] in template["spec"]["volumes"]
    host.connect(subnet, ["scuttled"] * 3)
    secrets = dict([create_secret(tmp_path)])
    pods = [create_pod(host, machine, template["spec"], secrets) for machine in host.machines]
    for pod in pods:
        pod.start(wait=False)
    check_cluster(pods, "hello")

    [port] = {each["targetPort"] for each in service["spec"]["ports"]}
    forward = f"--server=/scuttled.internal/{host.machines[1].address}#{port}"
    dnsmasq = ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", forward]
    mounts = {spec["containers"][0]["volumeMounts"][0]["mountPath"]: Path(pods[0].socket).parent}
    specs = spec["containers"] * web["spec"]["replicas"] + client["spec"]["containers"]
    apps = [create_container(host, *pair, mounts) for pair in zip(host.apps, specs, strict=True)]
    with subprocess.Popen([*host.apps[-1].prefix, *dnsmasq]) as forwarder:
        try:
            check_application(host, pods[1], apps)
        finally:
            forwarder.kill()
