"""Provide the volumes of pods, with the owners and modes that a kubelet gives them."""

from __future__ import annotations

import base64
import os
import subprocess
import tempfile
import time
from pathlib import Path

from .control_plane import KubernetesApi, Resource


class MissingResource(Exception):
    """A pod needs a secret, a config map or a claim that does not exist yet."""


def claim_folder(claim: Resource) -> Path:
    return Path("/run/claims", claim["metadata"]["uid"])


def provision(api: KubernetesApi, claim: Resource, disks: Path) -> None:
    """Bind a claim to an ext4 file system of its size. The sparse file disappears when this program ends."""
    size = claim["spec"]["resources"]["requests"]["storage"]
    with tempfile.NamedTemporaryFile(dir=disks) as disk:
        subprocess.run(["truncate", "--size", f"{size}B", disk.name], check=True)
        subprocess.run(["mkfs.ext4", "-q", "-m0", "-E", "lazy_journal_init", disk.name], check=True)
        subprocess.run(["mount", "-o", "loop,noinit_itable,X-mount.mkdir", disk.name, claim_folder(claim)], check=True)
    status = {"phase": "Bound", "capacity": {"storage": size}}
    api.patch(f"persistentvolumeclaims/{claim['metadata']['name']}/status", {"status": status})


def read_secret(api: KubernetesApi, name: str, *, optional: bool = False) -> dict[str, bytes]:
    secret = api.get(f"secrets/{name}")
    if secret is None and not optional:
        raise MissingResource(f"the secret {name} does not exist")
    return {key: base64.b64decode(value) for key, value in (secret or {}).get("data", {}).items()}


def prepare(api: KubernetesApi, volume: Resource, folder: Path, security: Resource) -> None:
    """Create a pod's volume at `folder`, or update the files of a secret or a config map. Raises `MissingResource`."""
    if source := volume.get("secret"):
        _project(read_secret(api, source["secretName"]), source, folder, security["fsGroup"])
    elif source := volume.get("configMap"):
        if not (config := api.get(f"configmaps/{source['name']}")):
            raise MissingResource(f"the config map {source['name']} does not exist")
        _project({key: text.encode() for key, text in config["data"].items()}, source, folder, security["fsGroup"])
    elif folder.exists():
        return
    elif source := volume.get("persistentVolumeClaim"):
        claim = api.get(f"persistentvolumeclaims/{source['claimName']}")
        if not claim or claim["status"]["phase"] != "Bound" or "deletionTimestamp" in claim["metadata"]:
            raise MissingResource(f"the claim {source['claimName']} is not bound")
        folder.symlink_to(claim_folder(claim))
        _apply_fs_group(folder, security)
    else:
        folder.mkdir()
        folder.chmod(0o777)
        _apply_fs_group(folder, security)


def _apply_fs_group(folder: Path, security: Resource) -> None:
    root, group = folder.stat(), security["fsGroup"]
    root_matches = root.st_gid == group and root.st_mode & 0o2770 == 0o2770
    if root_matches and security.get("fsGroupChangePolicy") == "OnRootMismatch":
        return
    for path in (folder, *folder.rglob("*")):
        os.chown(path, -1, group)
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


def _project(files: dict[str, bytes], source: Resource, folder: Path, group: int) -> None:
    """Replace all files at once, by switching the symbolic link ``..data``."""
    if "items" in source:
        files = {item["path"]: files[item["key"]] for item in source["items"]}
    if folder.exists() and files == {path.name: path.read_bytes() for path in folder.glob("..data/*")}:
        return
    version = folder / f"..{time.time_ns()}"
    version.mkdir(parents=True)
    for name, content in files.items():
        (version / name).write_bytes(content)
        (version / name).chmod(source["defaultMode"] | 0o440)
        os.chown(version / name, 0, group)
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    (folder / "..next").symlink_to(version.name)
    (folder / "..next").rename(folder / "..data")
