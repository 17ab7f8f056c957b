"""``agentbus demo``, as it is installed."""

from __future__ import annotations

import json
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.examples.programs import ROOT, WITHIN_S, environment

WITHOUT = "import sys; sys.modules[{!r}] = None; from agentbus.cli import main; sys.exit(main(sys.argv[1:]))"


def command(code: str, *words: str, home: Path) -> subprocess.CompletedProcess[str]:
    """Runs the command in its home, a folder with a module that nobody should import."""
    (home / "random.py").write_text("raise RuntimeError")
    return subprocess.run(
        [sys.executable, "-P", "-W", "error", "-c", code, *words],
        cwd=home,
        env=environment(home),
        capture_output=True,
        text=True,
        timeout=WITHIN_S,
        check=False,
    )


@pytest.mark.extended
@pytest.mark.parametrize(
    "words",
    [
        ("--detectors", "1", "--limit", "1500"),
        ("heal", "--fault", "none", "--agents", "4", "--shards", "4", "--limit", "500"),
    ],
)
def test_a_demo_runs_in_any_folder(words: tuple[str, ...], tmp_path: Path) -> None:
    code = "import sys; from agentbus.cli import main; sys.exit(main(sys.argv[1:]))"
    done = command(code, "demo", *words, "--json", home=tmp_path)
    assert done.returncode == 0, done.stderr
    verdict = json.loads(done.stdout)
    assert verdict["ok"] is True
    assert verdict["records"] >= int(words[-1])


@pytest.mark.parametrize(
    ("module", "words", "says"),
    [
        ("numpy", (), 'the demos compute with numpy: pip install "agentbus-network[demo]"'),
        ("numpy", ("heal",), 'the demos compute with numpy: pip install "agentbus-network[demo]"'),
        ("nkeys", ("--secure",), '--secure needs keys and certificates: pip install "agentbus-network[demo,security]"'),
        ("nkeys", ("--limit", "0"), "--limit 0: use 1 or more"),
    ],
)
def test_what_it_lacks_is_told_in_one_line(module: str, words: tuple[str, ...], says: str, tmp_path: Path) -> None:
    done = command(WITHOUT.format(module), "demo", *words, home=tmp_path)
    assert (done.returncode, done.stdout, done.stderr) == (2, "", f"error: {says}\n")


@pytest.mark.slow
def test_the_wheel_has_the_telemetry_with_its_licence(tmp_path: Path) -> None:
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)]
    subprocess.run(build, cwd=ROOT, capture_output=True, check=True)
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as files:
        assert files.read("agentbus/demos/data/shuttle.csv.gz").startswith(b"\x1f\x8b")
        assert b"https://creativecommons.org/licenses/by/4.0/" in files.read("agentbus/demos/data/LICENSE.txt")
