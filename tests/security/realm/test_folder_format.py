"""Commands refuse a realm's folder of another format. tests/released migrates the folders of real releases."""

import time

import pytest

from agentbus.cli import main
from agentbus.errors import ConfigurationError
from agentbus.security.realm import Layout, RealmFolder, create
from agentbus.transports._format_version import FORMAT_VERSION
from harness.nats_server import free_port


@pytest.fixture
def folder(tmp_path):
    return create(tmp_path / "realm", Layout(realm="plant"), now_s=int(time.time()), port=free_port()).folder


@pytest.mark.parametrize("words", ["realm show {}", "realm change {} --bucket seats", "doctor {}", "site add {} north"])
def test_unmigrated_folder_is_refused_with_the_command_that_migrates_it(folder, capsys, words):
    (folder / "format").unlink()
    before = (folder / "realm.json").read_bytes()
    assert main([word.format(folder) for word in words.split()]) == 1
    assert "agentbus realm push" in capsys.readouterr().err
    assert (folder / "realm.json").read_bytes() == before


@pytest.mark.parametrize(("text", "error"), [(f"{FORMAT_VERSION + 1}\n", "a newer agentbus"), ("", "is damaged")])
def test_unknown_format_is_refused_even_by_the_migration(folder, capsys, text, error):
    (folder / "format").write_text(text)
    with pytest.raises(ConfigurationError, match=error):
        RealmFolder(folder)
    assert main(["realm", "push", str(folder)]) == 1
    assert error in capsys.readouterr().err
