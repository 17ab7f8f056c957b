"""systemd-analyze and kubernetes-validate accept the files of examples/deployment. `make deployment` runs this file."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "examples" / "deployment"
VALIDATORS = ROOT / ".venv-deployment"
KUBERNETES_VERSIONS = ("1.30", "1.37")


def run(command: list[str | Path], **environment: str) -> tuple[int, str]:
    done = subprocess.run(
        command, env=os.environ | environment, capture_output=True, text=True, timeout=120, check=False
    )
    return done.returncode, done.stdout + done.stderr


def verify_unit(name: str, text: str, folder: Path) -> tuple[int, str]:
    """Run systemd-analyze. It requires that the unit's program exists, so the unit gets the agentbus of this test."""
    unit = folder / name
    unit.write_text(text.replace("/opt/agentbus/bin", str(Path(sys.executable).parent)))
    options = ["verify", "--man=no", "--recursive-errors=no", unit]
    unpacked = VALIDATORS / "systemd"
    if not unpacked.exists():
        return run([shutil.which("systemd-analyze") or "systemd-analyze", *options])
    libraries = {str(path.parent) for path in unpacked.rglob("lib*.so*")}
    return run([unpacked / "usr" / "bin" / "systemd-analyze", *options], LD_LIBRARY_PATH=os.pathsep.join(libraries))


def validate_manifests(version: str, *files: Path) -> tuple[int, str]:
    command = [sys.executable, "-m", "kubernetes_validate", "--strict", "--kubernetes-version", version, *files]
    return run(command, PYTHONPATH=str(VALIDATORS / "python"))


@pytest.mark.parametrize("name", ["agentbus-server.service", "agentbus-agents.service"])
def test_systemd_accepts_the_unit_without_a_warning(name: str, tmp_path: Path) -> None:
    assert verify_unit(name, (FOLDER / name).read_text(), tmp_path) == (0, "")


def test_systemd_reports_a_misspelled_setting(tmp_path: Path) -> None:
    text = (FOLDER / "agentbus-server.service").read_text().replace("KillMode", "KilMode")
    assert "KilMode" in verify_unit("wrong.service", text, tmp_path)[1]


@pytest.mark.parametrize("version", KUBERNETES_VERSIONS)
def test_kubernetes_accepts_every_resource(version: str) -> None:
    files = [FOLDER / name for name in yaml.safe_load((FOLDER / "kustomization.yaml").read_text())["resources"]]
    resources = [each for file in files for each in yaml.safe_load_all(file.read_text())]
    status, output = validate_manifests(version, *files)
    assert status == 0, output
    assert [line.split()[0] for line in output.splitlines()] == ["INFO"] * len(resources), output


def test_kubernetes_reports_a_misspelled_field(tmp_path: Path) -> None:
    wrong = tmp_path / "wrong.yaml"
    wrong.write_text((FOLDER / "agents.yaml").read_text().replace("readOnlyRootFilesystem", "readOnlyRoot"))
    status, output = validate_manifests(KUBERNETES_VERSIONS[-1], wrong)
    assert status == 1
    assert "readOnlyRoot" in output
