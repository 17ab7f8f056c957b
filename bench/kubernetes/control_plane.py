"""Start the real etcd, API server and controllers of Kubernetes."""

from __future__ import annotations

import json
import secrets
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx

from .network import NODE

Resource = dict[str, Any]
KUBECONFIG = Path("/run/kubeconfig")
URL = f"https://{NODE}:6443"
CONTROLLERS = "deployment,replicaset,statefulset,job,cronjob,garbagecollector,serviceaccount,pvc-protection"


def wait_for(what: str, condition: Callable[[], object], timeout_s: float = 300.0) -> None:
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"waited {timeout_s:g} s for {what}")
        time.sleep(1.0)


class KubernetesApi:
    """A client for the resources of the namespace ``default``."""

    def __init__(self, token: str, certificate: str) -> None:
        self.http = httpx.Client(
            base_url=f"{URL}/api/v1/namespaces/default",
            headers={"Authorization": f"Bearer {token}"},
            verify=ssl.create_default_context(cafile=certificate),
            timeout=120.0,
            trust_env=False,
        )

    def get(self, path: str) -> Resource | None:
        response = self.http.get(path)
        return None if response.status_code == 404 else response.raise_for_status().json()

    def items(self, kind: str) -> list[Resource]:
        return self.http.get(kind).raise_for_status().json()["items"]

    def patch(self, path: str, change: Resource) -> None:
        """Change a resource, unless it has been deleted."""
        response = self.http.patch(path, json=change, headers={"Content-Type": "application/merge-patch+json"})
        if response.status_code != 404:
            response.raise_for_status()

    def serves(self, path: str) -> bool:
        with suppress(httpx.TransportError):
            return self.http.get(path).is_success
        return False


def start(programs: Path, logs: Path) -> KubernetesApi:
    """Return when pods can be created. The programs end with this program's PID namespace."""

    def launch(program: str, options: str) -> None:
        with (logs / f"{program}.log").open("w") as log:
            subprocess.Popen([programs / program, *options.split()], stdout=log, stderr=log)

    token, key, certificate = secrets.token_hex(), "/run/api.key", "/run/api.pem"
    _write_credentials(token, key, certificate)
    api = KubernetesApi(token, certificate)
    launch("etcd", "--data-dir /run/etcd")
    launch(
        "kube-apiserver",
        f"""--etcd-servers http://127.0.0.1:2379 --advertise-address {NODE} --token-auth-file /run/tokens.csv
        --tls-cert-file {certificate} --tls-private-key-file {key} --service-cluster-ip-range 10.89.0.0/24
        --service-account-issuer {URL} --service-account-key-file {key} --service-account-signing-key-file {key}""",
    )
    wait_for("the API server", lambda: api.serves(f"{URL}/readyz"))
    launch("kube-controller-manager", f"--kubeconfig {KUBECONFIG} --controllers {CONTROLLERS} --leader-elect=false")
    wait_for("the controllers", lambda: api.serves("serviceaccounts/default"))
    restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
    api.patch(f"{URL}/api/v1/namespaces/default", {"metadata": {"labels": restricted}})
    storage_class = {
        "metadata": {"name": "loop", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "loop",
        "allowVolumeExpansion": True,
    }
    api.http.post(f"{URL}/apis/storage.k8s.io/v1/storageclasses", json=storage_class).raise_for_status()
    return api


def _write_credentials(token: str, key: str, certificate: str) -> None:
    options = f"-x509 -nodes -subj /CN=api -addext subjectAltName=IP:{NODE} -keyout {key} -out {certificate}"
    subprocess.run(["openssl", "req", "-newkey", "rsa:2048", *options.split()], check=True, capture_output=True)
    Path("/run/tokens.csv").write_text(f"{token},operator,operator,system:masters\n")
    config = {
        "clusters": [{"name": "test", "cluster": {"server": URL, "certificate-authority": certificate}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    KUBECONFIG.write_text(json.dumps(config))
