"""``agentbus data`` in a realm with identities, on a real nats-server."""

import asyncio
import json

import pytest

from agentbus import Node
from agentbus.cli import main
from agentbus.cli.commands._data._records import visible
from agentbus.data import ListOwner
from agentbus.data._codec import ReleaseOutput
from agentbus.security import Identity, KeyPair
from tests.cli.commands import agentbus, environment, line_with, running
from tests.data.owners import PATIENTS
from tests.data.test_programs import waiting
from tests.hire.market import ECHO
from tests.security.realm.conftest import worlds  # noqa: F401


@pytest.mark.extended
async def test_an_owner_serves_and_an_asker_asks(worlds, tmp_path):  # noqa: F811
    world, anna = worlds(), KeyPair.create()
    anna.save(tmp_path / "anna.nk")
    for name in ("north", "institute"):
        world.credentials(name, names=(name,)).save(tmp_path / f"{name}.creds")
    (tmp_path / "patients.csv").write_text(PATIENTS)
    (tmp_path / "ours.csv").write_text("id\n2\n9\n")
    (tmp_path / "echo.wasm").write_bytes(ECHO)
    (tmp_path / "terms.toml").write_text(
        f'person = "id"\nepsilon = 101\naskers = ["institute"]\napprovers = ["{anna.public}"]\n'
        "[columns]\nage = { from = 0, to = 100 }\nstage = { from = 0, to = 4 }\n"
    )
    bank = ListOwner(
        tmp_path / "patients.csv", column="id", askers=["institute"], most=9, folder=tmp_path / "b", new=True
    )
    env = environment(AGENTBUS_HOME=str(tmp_path / "home"), AGENTBUS_IDENTITY="institute.creds")

    async def command(words, status=0):
        ended = await agentbus(*words.split(), cwd=tmp_path, env=env)
        assert ended.status == status, ended
        return ended

    serve = "data serve patients.csv --terms terms.toml --folder state --identity north.creds --json"
    assert "--new" in (await command(serve, 1)).err
    async with (
        world.enroller(),
        Node(identity=Identity(world.credentials("bank", names=("bank",))), agents=[bank]) as node,
        running(*serve.split(), "--new", cwd=tmp_path, env=env) as owner,
    ):
        await line_with(owner.stdout, "north")
        assert (await command("data ask count --epsilon 0.1 --to north --dry-run")).out == "margin: 30\n"
        assert "has an epsilon of 101 left" in (await command("data ask count --epsilon 102 --to north --dry-run")).err
        question = "data ask histogram age --step 50 --where stage>=2 --epsilon 100 --to north,gone"
        assert not (await command(question, 1)).out
        asked = await command(f"{question} --enough 1", 1)
        assert asked.out.splitlines()[2].split() == ["50", "to", "100", "2", "0"]
        assert "from its table as it was read at 20" in asked.err
        assert "gone is not included: NoResponders" in asked.err
        assert (await command("data overlap ours.csv --column id --to bank")).out == "2\n"
        async with asyncio.timeout(120):
            while len(listed := (await command("data ls --json")).objects) < 2:
                pass
        assert [(each["name"], each["left"]) for each in listed] == [("bank", 7), ("north", 1)]
        assert listed[1]["columns"]["age"] == {"from": 0, "to": 100, "step": 1}

        run = "data run echo.wasm --to north --id first"
        async with running(*run.split(), cwd=tmp_path, env=env) as interrupted:
            await line_with(interrupted.stderr, "has stored the request 'first'")
        await command(f"approve yes {(await waiting(node)).calls[0].id} --key anna.nk --timeout 30")
        (call,) = (await waiting(node)).calls
        shown = await command(f"data show state {ReleaseOutput.FromString(call.payload).id}")
        await command(f"approve yes {call.id} --key anna.nk --timeout 30")
        assert (await command(run)).out == shown.out == PATIENTS
    logged = (await command("data log state")).out
    assert "histogram age step 50 where stage >= 2" in logged
    assert logged.count(f"approved by {anna.public}") == 2


def test_wrong_arguments_are_explained(capsys):
    for words, text in [
        ("serve t.csv --terms t.toml --name north", "needs --folder"),
        ("serve t.csv --terms t.toml --folder f --asker a --name north", "--asker does not apply"),
        ("serve t.csv --terms t.toml --folder f --encoding cp1250 --name north", "Set `encoding` in the terms"),
        ("serve a.csv b.csv --terms t.toml --folder f --name north", "one file"),
        ("serve a.vcf --assembly hg19 --asker a --one-row-per-line --name north", "--one-row-per-line does not"),
        ("ask count --epsilon 1 --to north --rows 5", "--dry-run"),
        ("ask mean --epsilon 1 --to north", "needs a column"),
    ]:
        assert main(["data", *words.split()]) == 2
        assert text in capsys.readouterr().err


def test_check_shows_how_a_file_is_read(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "t.csv").write_bytes("Ward 3\nid;age;town\nA 1;250;Łódź\nb2;;Bonn\nc3;7;\nd4;8;\n".encode("cp1250"))
    (tmp_path / "t.toml").write_text(
        'person = "id"\nepsilon = 1\naskers = ["a"]\nencoding = "windows-1250"\n'
        '[columns]\nage = { from = 0, to = 100 }\ntown = ["Łódź"]\n',
        encoding="utf-8",
    )
    assert main(["data", "check", "t.csv", "--terms", "t.toml"]) == 0
    out, err = capsys.readouterr()
    assert [" ".join(line.split()) for line in out.splitlines()] == [
        "encoding: cp1250",
        "header: line 2",
        "people: 4 in 4 rows",
        "COLUMN MISSING OUT OF BOUNDS IN NO CATEGORY",
        "age 1 1 0",
        "town 2 0 1",
        "compared as: id=a1, age=100, town=łódź",
        "compared as: id=b2, age=(left out), town=(left out)",
        "compared as: id=d4, age=8, town=(left out)",
    ]
    assert "'age' is out of bounds in 1 of its 4 cells" in err
    assert main(["data", "check", "t.csv", "--column", "town", "--encoding", "cp1250", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["examples"] == ["łódź", "bonn"]
    assert main(["data", "check", "t.csv"]) == 1
    assert "--encoding" in capsys.readouterr().err


def test_show_hides_no_byte_from_the_approver():
    assert visible(b"a\rb \n\x1b[8m\t\xe2\x80\x8b\\\n") == "a\\rb\\x20\n\\x1b[8m\\t\\xe2\\x80\\x8b\\\\"
