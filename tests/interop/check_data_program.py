"""The C program of the guide to private data, compiled and tried with the guide's commands."""

import os
import re
import subprocess
import sys
from pathlib import Path

GUIDE = Path(__file__).parents[2] / "docs/guides/private-programs.md"


def test_the_program_of_the_guide_prints_what_the_guide_shows(tmp_path):
    section = GUIDE.read_text().split("## Write and try a program")[1].split("##")[0]
    for name, content in re.findall(r'```\w+ title="(.+?)"\n(.*?)```', section, re.DOTALL):
        (tmp_path / name).write_text(content)
    *commands, expected = re.findall(r"```console\n(.*?)```", section, re.DOTALL)[0].splitlines()
    script = "\n".join(command.removeprefix("$ ") for command in commands)
    env = {**os.environ, "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    done = subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert done.stdout == expected + "\n", done.stderr
