"""The command-line parser accepts every `agentbus` command in examples/deployment, and the files fit together."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

import pytest
import yaml

from agentbus.cli._main import parse
from agentbus.cli.commands._run import find_agent

FOLDER = Path(__file__).parents[2] / "examples" / "deployment"
README = (FOLDER / "README.md").read_text()
RESOURCES = {each["kind"]: each for path in FOLDER.glob("*.yaml") for each in yaml.safe_load_all(path.read_text())}


def pod(kind: str) -> dict:
    return RESOURCES[kind]["spec"]["template"]["spec"]


def commands() -> list[list[str]]:
    """Return the arguments of each command, without the program's name."""
    units = "".join(path.read_text() for path in sorted(FOLDER.glob("*.service")))
    return [
        *map(shlex.split, re.findall(r"^ExecStart=\S+/agentbus (.+)$", units, re.M)),
        *(json.loads(line)[1:] for line in re.findall(r"^CMD (.+)$", (FOLDER / "Dockerfile").read_text(), re.M)),
        *(each["command"][1:] for kind in ("StatefulSet", "Deployment") for each in pod(kind)["containers"]),
        *map(shlex.split, re.findall(r"^\$ (?:.* && )?agentbus ([^>\n]+)", README, re.M)),
    ]


def test_the_commands_of_all_files_are_found() -> None:
    assert [words[0] for words in commands()] == ["run", "server", "run", "server", "run", "realm", "realm"]


@pytest.mark.parametrize("words", commands(), ids=" ".join)
def test_the_parser_accepts_the_command(words: list[str]) -> None:
    _, arguments = parse(words)
    if words[0] == "run":
        assert [find_agent(f"examples.deployment.{agent}").__name__ for agent in arguments.agents] == ["Greeter"]


def test_each_server_pod_finds_its_machine_file_and_has_the_host_name_of_that_file(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    [words] = [words for words in commands() if words[:2] == ["realm", "init"]]
    execute, arguments = parse(words)
    assert execute(arguments) == 0
    written = sorted(tmp_path.glob("prod/*.server"))
    assert [str(path.relative_to(tmp_path)) for path in written] == re.findall(r"--from-file (prod/\S+)", README)

    servers = RESOURCES["StatefulSet"]
    names = [f"{servers['metadata']['name']}-{number}" for number in range(servers["spec"]["replicas"])]
    file = Path(pod("StatefulSet")["containers"][0]["command"][2]).name
    assert [file.replace("$(POD_NAME)", name) for name in names] == [path.name for path in written]
    assert arguments.host == [f"{name}.{RESOURCES['Service']['metadata']['name']}" for name in names]


def test_the_readme_creates_the_secrets_that_the_pods_mount() -> None:
    volumes = [*pod("StatefulSet")["volumes"], *pod("Deployment")["volumes"]]
    mounted = [volume["secret"]["secretName"] for volume in volumes if "secret" in volume]
    assert mounted == re.findall(r"create secret generic (\S+)", README)
