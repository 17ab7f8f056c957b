"""The command-line parser accepts every `agentbus` command in examples/deployment, and the files fit together."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import sys
from pathlib import Path

import pytest
import yaml
from starlette.responses import Response
from starlette.routing import Route

from agentbus._web import WebServer, web_app
from agentbus.cli._main import parse
from agentbus.cli.commands._run import find_agent
from agentbus.security.realm import RealmFolder
from agentbus.transports.embedded._full_disk import NEARLY_FULL_PERCENT

FOLDER = Path(__file__).parents[2] / "examples" / "deployment"
README = (FOLDER / "README.md").read_text()
MANIFESTS = yaml.safe_load((FOLDER / "kustomization.yaml").read_text())["resources"]
SPECS = {
    (each["kind"], each["metadata"]["name"]): each.get("spec", {})
    for name in MANIFESTS
    for each in yaml.safe_load_all((FOLDER / name).read_text())
}
PODS = {
    name: (spec["jobTemplate"]["spec"] if kind == "CronJob" else spec)["template"]["spec"]
    for (kind, name), spec in SPECS.items()
    if kind in ("StatefulSet", "Deployment", "CronJob")
}
SERVERS = SPECS["StatefulSet", "agentbus"]
BACKUP = PODS["agentbus-backup"]["containers"][0]["command"]


def commands() -> list[list[str]]:
    """Return the arguments of each command, without the program's name."""
    units = "".join(path.read_text() for path in sorted(FOLDER.glob("*.service")))
    of_pods = [each["command"] for pod in PODS.values() for each in pod["containers"]]
    return [
        *map(shlex.split, re.findall(r"^ExecStart=\S+/agentbus (.+)$", units, re.M)),
        *(json.loads(line)[1:] for line in re.findall(r"^CMD (.+)$", (FOLDER / "Dockerfile").read_text(), re.M)),
        *(words[1:] for words in of_pods if words[0] == "agentbus"),
        *map(shlex.split, re.findall(r"^agentbus (.+) &$", BACKUP[2], re.M)),
        *map(shlex.split, re.findall(r"^\$ (?:.* && |.*until )?agentbus ([^>;&\n]+)", README, re.M)),
    ]


def test_the_commands_of_all_files_are_found() -> None:
    found = [words[0] for words in commands()]
    assert found[:7] == ["run", "server", "run", "server", "run", "dashboard", "backup"]
    assert set(found[7:]) == {"realm", "identity", "cluster", "doctor", "restore"}


@pytest.mark.parametrize("words", commands(), ids=" ".join)
def test_the_parser_accepts_the_command(words: list[str]) -> None:
    _, arguments = parse(words)
    if words[0] == "run":
        assert [find_agent(f"examples.deployment.{agent}").__name__ for agent in arguments.agents] == ["Greeter"]


def test_the_kustomization_lists_every_manifest() -> None:
    assert {path.name for path in FOLDER.glob("*.yaml")} == {*MANIFESTS, "kustomization.yaml"}


@pytest.fixture
def realm(tmp_path, monkeypatch) -> RealmFolder:
    """The realm that the page creates."""
    monkeypatch.chdir(tmp_path)
    [words] = [words for words in commands() if words[:2] == ["realm", "init"]]
    execute, arguments = parse(words)
    assert execute(arguments) == 0
    return RealmFolder(tmp_path / "prod")


def test_each_server_pod_finds_its_machine_file_and_has_the_host_name_of_that_file(realm) -> None:
    names = [f"agentbus-{number}" for number in range(SERVERS["replicas"])]
    file = Path(PODS["agentbus"]["containers"][0]["command"][2]).name
    assert {file.replace("$(POD_NAME)", name) for name in names} == {
        path.name for path in realm.folder.glob("*.server")
    }
    assert f"--from-file=prod/{file.replace('$(POD_NAME)', 'agentbus-{0,1,2}')}" in README
    assert list(realm.public.urls) == [f"tls://{name}.{SERVERS['serviceName']}:4222" for name in names]
    assert ("Service", SERVERS["serviceName"]) in SPECS


def test_the_dashboard_gets_its_tokens_in_the_folder_of_its_realm(realm) -> None:
    assert PODS["agentbus-dashboard"]["initContainers"][0]["env"] == [{"name": "REALM", "value": realm.public.realm}]


def test_the_volumes_hold_a_repair_without_a_warning_and_nine_backups(realm) -> None:
    def size(claim: dict) -> int:
        return int(claim["resources"]["requests"]["storage"].removesuffix("Gi")) << 30

    limit = realm.state.disk_bytes
    assert 2 * limit < size(SERVERS["volumeClaimTemplates"][0]["spec"]) * NEARLY_FULL_PERCENT / 100
    assert 9 * limit < size(SPECS["PersistentVolumeClaim", "agentbus-backups"])


def test_each_pod_mounts_only_its_own_secrets_and_the_readme_creates_them() -> None:
    mounted = {
        name: {volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume}
        for name, pod in PODS.items()
    }
    assert mounted == {
        "agentbus": {"agentbus-machines"},
        "greeter": {"agentbus-join"},
        "agentbus-dashboard": {"agentbus-dashboard", "agentbus-tokens"},
        "agentbus-prometheus": {"agentbus-tokens"},
        "agentbus-backup": {"agentbus-backup"},
        "agentbus-backup-reader": set(),
    }
    assert set().union(*mounted.values()) <= set(re.findall(r"create secret generic (\S+)", README))


def test_no_pod_changes_the_modes_of_its_files_at_each_start() -> None:
    assert {pod["securityContext"]["fsGroupChangePolicy"] for pod in PODS.values()} == {"OnRootMismatch"}


def test_every_container_requests_resources_as_a_quota_requires() -> None:
    containers = [each for pod in PODS.values() for each in (*pod.get("initContainers", ()), *pod["containers"])]
    assert all(each["resources"]["requests"].keys() == {"cpu", "memory"} for each in containers)


async def run_backup_job(folder: Path, backup: str, webhook: str = "") -> int:
    """Run the job's script with the shell commands in `backup` in place of agentbus, and return its exit status."""
    (folder / "agentbus").write_text(f"#!/bin/sh\n{backup}")
    (folder / "agentbus").chmod(0o755)
    env = {"PATH": f"{folder}:{Path(sys.executable).parent}:{os.defpath}", "AGENTBUS_NOTIFY": webhook}
    script = BACKUP[2].replace("/backups", ".")
    process = await asyncio.create_subprocess_exec(*BACKUP[:2], script, cwd=folder, env=env)
    return await asyncio.wait_for(process.wait(), 60)


TERMINATED_BACKUP = """exec python -c '
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
os.kill(os.getppid(), signal.SIGTERM)
if signal.sigtimedwait([signal.SIGTERM], 30):
    os.mkdir("cleaned-up")
'"""


async def test_the_backup_job_forwards_sigterm_and_waits_for_the_command(tmp_path) -> None:
    assert await run_backup_job(tmp_path, TERMINATED_BACKUP) == 143
    assert (tmp_path / "cleaned-up").exists()


@pytest.mark.parametrize(
    ("backup", "count"), [("touch new", 0), ("exit 1", 1), (TERMINATED_BACKUP, 1)], ids=["done", "failed", "stopped"]
)
async def test_the_backup_job_posts_only_a_failure(tmp_path, backup, count) -> None:
    posts = []

    async def receive(request):
        posts.append(await request.json())
        return Response()

    app = web_app([Route("/hook", receive, methods=["POST"])], host="127.0.0.1")
    async with WebServer(app, name="the webhook", host="127.0.0.1", port=0) as server:
        await run_backup_job(tmp_path, backup, f"{server.url}/hook\n")
    assert ["has failed" in post["text"] for post in posts] == [True] * count


@pytest.mark.parametrize(("existing", "status", "deleted"), [(0, 0, 0), (6, 0, 0), (7, 0, 1), (7, 1, 0)])
async def test_the_backup_job_deletes_only_the_oldest_file_and_only_after_a_success(
    tmp_path, existing, status, deleted
) -> None:
    old = [tmp_path / f"2020-01-0{day + 1}T030000Z.backup" for day in range(existing)]
    for file in old:
        file.touch()
    assert await run_backup_job(tmp_path, f"touch new; exit {status}") == status
    assert [file for file in old if file.exists()] == old[deleted:]
    assert len({*tmp_path.glob("*Z.backup")} - {*old}) == (status == 0)
