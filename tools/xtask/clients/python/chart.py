"""Checks of the Helm chart. Kubernetes' API server admits its pods, and Podman runs one as a kubelet would."""

import json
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


def make_certificate(name: str) -> None:
    """Writes tls.crt and tls.key."""
    subject = ["-subj", "/CN=test", "-addext", f"subjectAltName={name}"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", "tls.key", "-out", "tls.crt")


def pod_template(values: str) -> Any:
    documents = yaml.safe_load_all(run("helm", "template", "store", CHART, "--set", f"{VALUES},{values}"))
    return next(found for found in documents if found["kind"] == "StatefulSet")["spec"]["template"]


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
