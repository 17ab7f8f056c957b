"""The programs of the README and the steps of the tutorial, taken from those pages."""

from __future__ import annotations

import os
import re
import shlex
import signal
from pathlib import Path
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest
from windows_shell import DEADLINE_S, Shell, wait_for, watch_exit

from agentbus._support._win32 import read_security, user_sid

ROOT = Path(__file__).parents[3]
README, TUTORIAL = ((ROOT / name).read_text("utf-8") for name in ("README.md", "docs/tutorial.md"))
WORKER = r'"worker started".*"pid": (\d+)\D'
SYSTEM = "S-1-5-18"


@pytest.fixture(autouse=True)
def saved_files(shell: Shell) -> None:
    for name, code in re.findall(r"Save this as `(\w+\.py)`.*?```python\n(.*?)```", README + TUTORIAL, re.DOTALL):
        shell.save(name, code)


def command(start: str) -> list[str]:
    return shlex.split(re.findall(rf"^\$ (agentbus {start}.*)$", README + TUTORIAL, re.MULTILINE)[0], comments=True)


def assert_private(*paths: Path) -> None:
    assert paths
    for path in paths:
        assert {sid for sid, _ in read_security(str(path))[1]} - {SYSTEM} == {user_sid()}  # Wine adds SYSTEM.


def test_readme_greeter_with_the_commands_that_inspect_it(shell: Shell) -> None:
    greeter = shell.start("python", "hello.py")
    greeter.expect("agent ready")
    shell.poll('^{"text": "Hello, world!"}$', *command("call greeter"))
    shell.poll("found nothing", "agentbus", "doctor")
    call = ["agentbus", "call", "greeter", "greet", '{"name": "Zoë 茶"}']
    wait_for(lambda: rb"Hello, Zo\u00eb \u8336!" in shell.pipe(*call))
    dashboard = shell.start("agentbus", "dashboard", "--port", "0", "--show-token")
    link = dashboard.expect(r"(http://\S+token=[\w-]+)\s")
    with build_opener(ProxyHandler({}), HTTPCookieProcessor()).open(link, timeout=DEADLINE_S) as page:
        assert b"<title>" in page.read()
    assert_private(shell.server, shell.server / "run.conf", shell.server / "address.json")
    exited = watch_exit(shell.server_pid())
    assert "Traceback" not in greeter.ctrl_c() + dashboard.ctrl_c()
    wait_for(exited)


def test_readme_bids(shell: Shell) -> None:
    assert "bike delivers for 10.50\n" in shell.run("python", "bids.py")


def test_readme_carts_survive_killed_processes_and_the_server_ends_with_the_last(shell: Shell) -> None:
    nodes = []
    for _ in range(3):
        nodes.append(shell.start("python", "carts.py"))
        nodes[-1].expect("agent ready")
    exited = watch_exit(shell.server_pid())
    shell.poll(r'\["tea"', "agentbus", "call", "carts", "add", '{"user": "ann", "items": ["tea"]}')
    for node in nodes[:2]:
        node.process.kill()
    shell.poll('"tea", "jam"', "agentbus", "call", "carts", "add", '{"user": "ann", "items": ["jam"]}')
    assert not exited()
    nodes[2].process.kill()
    wait_for(exited)


def test_readme_demo(shell: Shell) -> None:
    assert "1,000" in shell.run("agentbus", "demo", "--limit", "1000", "--detectors", "1")
    assert not list(shell.folder.glob("agentbus-*"))


@pytest.mark.parametrize("step", range(1, 6))
def test_tutorial_program(shell: Shell, step: int) -> None:
    [(code, output)] = re.findall(rf"\n## {step}\. .*?```python\n(.*?)```.*?```text\n(.*?)```", TUTORIAL, re.DOTALL)
    shell.save("step.py", code)
    assert shell.pipe("python", "step.py").decode().splitlines() == output.splitlines()


def test_tutorial_step_6(shell: Shell) -> None:
    anna = shell.start(*command("run anna"))
    anna.expect("node started")
    shell.poll('^{"label": "tea from anna"}$', *command("call anna"))
    assert "Traceback" not in anna.ctrl_c()


def test_tutorial_steps_7_and_8(shell: Shell) -> None:
    def counts() -> list[int]:
        return [int(count) for node in nodes for count in node.find(r"^(\d+) tea from")]

    nodes = []
    for name in "abc":
        nodes.append(shell.start(*command(f"run --heal --node-name {name}")))
        nodes[-1].expect(WORKER)
    shell.poll("^waiter .* standby", "agentbus", "ps")
    wait_for(counts)
    os.kill(int(nodes[0].expect(WORKER)), signal.SIGTERM)
    nodes[0].expect(WORKER, 2)
    before = max(counts())
    wait_for(lambda: max(counts()) > before + 10)

    shell.poll("^{}$", *command("call bert jam"))
    nodes[1].expect("healing restarts an agent")
    shell.poll("bert +b +erring +restart-agent +restarting", *command("heal log"))
    for node in nodes:
        node.ctrl_c()
    assert len(counts()) == len(set(counts()))


def test_a_node_joins_a_server_on_linux_and_an_operator_calls_it(shell: Shell) -> None:
    greeter = shell.start("python", "hello.py", AGENTBUS_JOIN=os.environ["REALM_TOKEN"])
    greeter.expect("agent ready")
    enroll = ["enroll", "admin.id", "--realm-dir", os.environ["REALM_FOLDER"], "--node", "admin", "--role", "operator"]
    shell.poll("admin", "agentbus", "identity", *enroll)
    shell.poll("Hello, world!", *command("call greeter"), "--identity", "admin.id")
    greeter.ctrl_c()
    assert_private(shell.folder / "admin.id")
    assert_private(*(shell.folder / "state").rglob("*.id"))
