"""Checks of the Helm chart. Kubernetes' API server admits its pods, and Podman runs one as a kubelet would."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import podman
import yaml
from container_images import COMPATIBLE, MINIMAL, REPOSITORY
from podman import attempt, run, wait_until

CHART = REPOSITORY / "tools/helm/basalt"
VALUES = f"image={MINIMAL},existingSecret=root,tlsSecret=tls"
CONTENTS = """
pools: [{nodes: 2, drivesPerNode: 1}, {name: second, nodes: 2, drivesPerNode: 1}]
buckets: [{name: photos, policy: download, versioning: true}, {name: locked, objectlocking: true}]
policies: [{name: locker, statements: [{actions: ["s3:PutObject"], resources: ["arn:aws:s3:::locked/*"]}]}]
users: [{accessKey: app, secretKey: "-a:b $(x) secret", policy: "locker,readonly"}]
"""


def make_certificate(name: str) -> None:
    """Writes tls.crt and tls.key."""
    subject = ["-subj", "/CN=test", "-addext", f"subjectAltName={name}"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", "tls.key", "-out", "tls.crt")


def pod_template(values: str) -> Any:
    documents = yaml.safe_load_all(run("helm", "template", "store", CHART, "--set", f"{VALUES},{values}"))
    return next(found for found in documents if found["kind"] == "StatefulSet")["spec"]["template"]


def with_contents(kind: str) -> list[Any]:
    Path("contents.yaml").write_text(CONTENTS)
    rendered = run("helm", "template", "store", CHART, "--set", VALUES, "--values=contents.yaml")
    return [found for found in yaml.safe_load_all(rendered) if found and found["kind"] == kind]


@contextmanager
def api_server() -> Iterator[None]:
    """Also writes the configuration that kubectl and helm read."""
    make_certificate("IP:127.0.0.1")
    Path("tokens.csv").write_text("token,admin,admin,system:masters\n")
    server = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=192.0.2.1
        --tls-cert-file=tls.crt --tls-private-key-file=tls.key --token-auth-file=tokens.csv
        --service-account-issuer=test --service-account-key-file=tls.crt --service-account-signing-key-file=tls.key
        --service-cluster-ip-range=10.0.0.0/24 --disable-admission-plugins=ServiceAccount"""
    run("kubectl", "config", "set-cluster", "test", "--server=https://127.0.0.1:6443", "--certificate-authority=tls.crt")
    run("kubectl", "config", "set-credentials", "admin", "--token=token")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=admin", "--namespace=restricted")
    run("kubectl", "config", "use-context", "test")
    with ExitStack() as processes:
        for command in ["etcd", server]:
            process = processes.enter_context(subprocess.Popen(command.split(), stderr=subprocess.DEVNULL))
            processes.callback(process.kill)
        wait_until("the API server is ready", lambda: attempt("kubectl", "get", "--raw=/readyz").returncode == 0)
        yield


def admit(values: str) -> subprocess.CompletedProcess[str]:
    """Submits the pod that the StatefulSet's controller would create."""
    spec = pod_template(values)["spec"]
    spec["volumes"].append({"name": "drive-0", "persistentVolumeClaim": {"claimName": "drive-0-store-0"}})
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "store-0"}, "spec": spec}
    Path("pod.json").write_text(json.dumps(pod))
    return attempt("kubectl", "create", "--dry-run=server", "--filename=pod.json")


def pod_security() -> None:
    with api_server():
        run("kubectl", "create", "namespace", "restricted")
        run("kubectl", "label", "namespace", "restricted", "pod-security.kubernetes.io/enforce=restricted")
        installed = run("helm", "install", "store", CHART, "--set", VALUES)
        assert "PodSecurity" not in installed, installed
        Path("job.json").write_text(json.dumps(with_contents("Job")[0]))
        run("kubectl", "create", "--dry-run=server", "--warnings-as-errors", "--filename=job.json")
        for values in ["nodes=4", "seccompProfile.type=Localhost,seccompProfile.localhostProfile=basalt.json"]:
            admitted = admit(values)
            assert admitted.returncode == 0, admitted.stdout
        assert "violates PodSecurity" in admit("seccompProfile.type=Unconfined").stdout


def tls_without_a_ca() -> None:
    """Two nodes, one of each image, connect to each other with a secret that has only a certificate and its key."""
    domain = "store-nodes.default.svc.cluster.local"
    make_certificate(f"DNS:*.{domain}")
    spec = pod_template("nodes=2")["spec"]
    certs = next(volume for volume in spec["volumes"] if volume["name"] == "certs")
    Path("certs").mkdir()
    for source in certs["projected"]["sources"]:
        for item in source["secret"]["items"]:
            if Path(item["key"]).exists() or not source["secret"].get("optional"):
                Path("certs", item["path"]).write_bytes(Path(item["key"]).read_bytes())

    (container,), identity = spec["containers"], spec["securityContext"]
    options = [f"--user={identity['runAsUser']}:{identity['runAsGroup']}", "--read-only", "--cap-drop=ALL"]
    options += ["--env=BASALT_ROOT_USER=operator", "--env=BASALT_ROOT_PASSWORD=operator-secret"]
    options += ["--env=KUBERNETES_SERVICE_HOST=kubernetes.invalid", "--volume=./certs:/certs:ro", "--network=pods"]
    run("podman", "network", "create", "pods")
    for number, image in enumerate([MINIMAL, COMPATIBLE]):
        name = f"store-{number}"
        node = [f"--name={name}", f"--hostname={name}", f"--network-alias={name}.{domain}", f"--volume={name}:/drives/0"]
        run("podman", "run", "--detach", *options, *node, image, *container["args"])
    run("podman", "exec", "store-0", "basalt", "ready", f"--timeout={podman.HANG_SECONDS}s")
    run("podman", "exec", "store-1", "timeout", podman.HANG_SECONDS, "mc", "ready", "local")


def pools_and_contents() -> None:
    """Two pools start with TLS, the job creates its contents, and a second job changes nothing."""
    domain = "store-nodes.default.svc.cluster.local"
    make_certificate(f"DNS:*.{domain}")
    (secret,), (job,) = with_contents("Secret"), with_contents("Job")
    files = {f"setup/{name}": text for name, text in secret["stringData"].items()}
    files |= dict.fromkeys(["certs/public.crt", "certs/CAs/tls.crt"], Path("tls.crt").read_text())
    for name, text in (files | {"certs/private.key": Path("tls.key").read_text()}).items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    secrets = secret["stringData"] | {"rootUser": "operator", "rootPassword": "operator-secret"}

    def start(container: Any, *options: str) -> str:
        env = {it["name"]: it.get("value") or secrets[it["valueFrom"]["secretKeyRef"]["key"]] for it in container["env"]}
        arguments = [re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], word) for word in container["args"]]
        common = ["--user=65532:65532", "--read-only", "--cap-drop=ALL", "--network=pools"]
        return run("podman", "run", *common, *(f"--env={it}={env[it]}" for it in env), *options, MINIMAL, *arguments)

    run("podman", "network", "create", "pools")
    for pool in with_contents("StatefulSet"):
        (container,) = pool["spec"]["template"]["spec"]["containers"]
        for name in [f"{pool['metadata']['name']}-{number}" for number in range(pool["spec"]["replicas"])]:
            node = [f"--name={name}", f"--hostname={name}", f"--network-alias={name}.{domain}"]
            node += ["--volume=./certs:/certs:ro", f"--volume={name}:/drives/0"]
            start(container, "--detach", "--env=KUBERNETES_SERVICE_HOST=kubernetes.invalid", *node)

    Path("config").mkdir()
    Path("config").chmod(0o777)
    mounts = ["--rm", "--volume=./config:/config", "--volume=./certs:/config/certs:ro", "--volume=./setup:/setup:ro"]
    mounts.append(f"--timeout={podman.HANG_SECONDS}")
    spec = job["spec"]["template"]["spec"]

    def client(command: str) -> str:
        return start({"env": [{"name": "MC_CONFIG_DIR", "value": "/config"}], "args": command.split()}, *mounts)

    def apply() -> list[str]:
        for container in spec["initContainers"] + spec["containers"]:
            start(container, *mounts)
        commands = ["ls store", "anonymous get-json store/photos", "version info store/photos", "admin user info store app"]
        return [client(command) for command in commands]

    buckets, policy, versioning, user = first = apply()
    assert "locked/" in buckets and "s3:GetObject" in policy and "enabled" in versioning and "locker" in user, first
    assert client("admin decommission status store").count("/drives/") == 2
    client("cp /setup/policy-0.json store/photos/")
    assert apply() == first
    assert client("cat store/photos/policy-0.json") == secret["stringData"]["policy-0.json"]
