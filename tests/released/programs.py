"""Run the programs of the last release's manual and examples with this version of agentbus.

The release's own tests know how to start each program, and what it must print. They run in a copy of this checkout in
which the manual, the examples, the project template and these tests come from the release's commit.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).parents[2]
PRESENT = ("agentbus", "bench", "harness", "protos", "tests", ".gitignore", "LICENSE", "pyproject.toml")
RELEASED = (
    "README.md",
    "docs",
    "examples",
    "agentbus/cli/project",
    "tests/docs",
    "tests/examples",
    "tests/test_install.py",
    "tests/cli/test_new.py",
)
BLOCKS = "tests/docs/test_code_blocks.py"
TEAM = "tests/conversations/hosting/test_hosted.py::test_the_team_of_the_example_shares_a_tool_an_approval_and_a_budget"
RUNNERS = {
    "tests/test_install.py": ["README.md"],
    "tests/cli/test_new.py::test_the_project_runs_answers_and_passes_its_tests": ["agentbus/cli/project"],
    f"{BLOCKS}::test_a_tutorial_step_runs_as_its_own_file_and_prints_what_the_page_shows": ["docs/tutorial.md"],
    f"{BLOCKS}::test_the_tests_of_the_testing_guide_pass_with_plain_pytest": ["docs/guides/testing.md"],
    "tests/docs/test_tutorial.py": ["docs/tutorial.md"],
    "tests/docs/test_identities_guide.py": [
        "docs/guides/identities.md",
        "docs/guides/operating-a-realm.md",
        "docs/guides/admission.md",
    ],
    "tests/docs/test_deployment.py": ["docs/deployment.md", "examples/deployment/app.py"],
    "tests/docs/test_own_nats.py": ["docs/guides/own-nats.md"],
    "tests/docs/test_nats_permissions.py": ["docs/nats-permissions.md"],
    "tests/docs/test_fastapi_guide.py": ["examples/fastapi_shop.py"],
    "tests/docs/test_tuning_guide.py": ["examples/tuning.py"],
    TEAM: ["examples/frameworks.py"],
}
"""Tests, and the files that contain their programs. `programs` adds the other pages and examples."""
MOVED_HARNESS = re.compile(r"from bench\._harness\.(?=nats_server|waiting)")
"""The release's tests import these modules from their former package."""
FENCED = re.compile(r"^ *```.*?^ *```$", re.DOTALL | re.MULTILINE)
EXAMPLE = re.compile(r"(?:\bexamples\W{1,6}|from \.\.)(\w+)")


def extract(commit, folder):
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)


def combine(release, folder):
    """Fill `folder` with this version of agentbus, and with the programs of `release` and their tests."""
    for source, paths in ((ROOT, PRESENT), (release, RELEASED)):
        for path in paths:
            if (source / path).is_dir():
                shutil.rmtree(folder / path, ignore_errors=True)
                shutil.copytree(source / path, folder / path)
            else:
                shutil.copy(source / path, folder / path)
    # This file only installs the import hook of `examples/_moved.py`. The list of exceptions has that step.
    (folder / "examples" / "__init__.py").write_text("")
    for test in folder.glob("tests/**/*.py"):
        test.write_text(MOVED_HARNESS.sub("from harness.", test.read_text("utf-8")), "utf-8")


def pages(root):
    return [root / "README.md", *sorted(root.glob("docs/**/*.md")), *sorted(root.glob("examples/**/*.md"))]


def programs(release):
    """Map the id of each test that runs programs to the files in which they begin."""
    found = dict(RUNNERS)
    for page in pages(release):
        path = page.relative_to(release).as_posix()
        if path not in ("README.md", "docs/tutorial.md") and "\n```python\n" in page.read_text():
            found[f"{BLOCKS}::test_the_code_of_the_page_runs[{path}]"] = [path]
    for test in sorted(release.glob("tests/examples/test_*.py")):
        found[test.relative_to(release).as_posix()] = examples_named(release, test.read_text())
    return found


def examples_named(root, text):
    """Return the modules and folders of examples/ that a text imports or starts."""
    paths = (f"examples/{name}{suffix}" for name in EXAMPLE.findall(text) for suffix in ("", ".py"))
    return [path for path in paths if (root / path).exists()]


def code_of(root, paths):
    """Return the code in these files and folders, and in the examples that they use. A page has code in its blocks."""
    found, waiting = {}, list(paths)
    while waiting:
        path = waiting.pop()
        file = root / path
        if path in found or not file.exists() or file.name == "__pycache__":
            continue
        if file.is_dir():
            found[path] = None
            waiting += (f"{path}/{each.name}" for each in file.iterdir())
        elif file.suffix == ".md":
            found[path] = FENCED.findall(file.read_text())
            waiting += examples_named(root, "".join(found[path]))
        else:
            found[path] = file.read_bytes()
            waiting += examples_named(root, file.read_text()) if file.suffix == ".py" else []
    return found


def run(folder, tests, *options):
    """Run tests in `folder`. Return the failure of each case by its id, or an empty string if the case has passed."""
    report = folder / "report.xml"
    options += ("-p", "no:randomly", "--continue-on-collection-errors", "-o", "junit_family=xunit1")
    command = [sys.executable, "-m", "pytest", f"--junit-xml={report}", "--tb=short", *options, *tests]
    environment = {**os.environ, "PYTHONPATH": str(folder)}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode in (0, 1), f"pytest could not run the tests.\n{done.stdout}{done.stderr}"
    return {
        f"{case.get('file')}::{case.get('name')}": "".join(f"{each.get('message')}\n{each.text}" for each in case)
        for case in ElementTree.parse(report).iter("testcase")
    }
