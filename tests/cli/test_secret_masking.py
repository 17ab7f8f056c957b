"""No error and no log line shows a secret that was given in place of a path."""

import json
import logging
import re
import secrets
import socket
from traceback import format_exception

import pytest
import structlog

from agentbus import Node
from agentbus._text import _secret_masking
from agentbus._text._secret_masking import mask_secrets
from agentbus.cli import main
from agentbus.errors import ConfigurationError
from agentbus.observability._log_setup import StandardError
from agentbus.observability._loggers import get_logger
from agentbus.security import Identity, KeyPair
from harness.nats_server import free_port
from tests.votes.city import CHARTER

from .commands import agentbus

pytestmark = pytest.mark.slow

URL = "--url memory://secrets"
ENROLL = "identity enroll new.id --joiner prod/joiner.id"
USES = [
    f"ps --identity=@ {URL}",
    f"AGENTBUS_IDENTITY ps {URL}",
    f"AGENTBUS_JOIN run missing:Agent --realm other {URL}",
    "AGENTBUS_SEED identity enroll new.id --realm-dir prod --node new",
    f"AGENTBUS_NOTIFY dashboard --port 0 {URL}",
    "AGENTBUS_URL ps",
    "ps --url=@",
    f"approve yes 5cf546ca519215b5 --key=@ {URL}",
    f"approve yes 5cf546ca519215b5 --key admin.id --enrolment=@ {URL}",
    f"dashboard --key=@ {URL}",
    f"dashboard --notify-file=@ {URL}",
    f"gateway shop --clients=@ {URL}",
    f"gateway shop --port 0 --tls-cert admin.id --tls-key=@ {URL}",
    f"vote yes 1 --charter charter.toml --key=@ {URL}",
    "chain deploy tabs --rpc http://127.0.0.1:PORT --key=@",
    "identity show @",
    "identity rotate @",
    "identity request out --node new --joiner prod/joiner.id --key=@",
    "identity enroll new.id --node new --realm-dir prod --key=@",
    "identity enroll new.id --node new --joiner=@",
    f"{ENROLL} --node new --join-key=@",
    f"{ENROLL} --node new --voucher=@",
    f"{ENROLL} --token=@",
    f"{ENROLL} --request=@",
    "server @",
    "ps --token @",
]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("secrets")


@pytest.fixture
async def values(folder, monkeypatch):
    """One secret of each kind, from a realm whose server does not run."""
    monkeypatch.chdir(folder)
    monkeypatch.setenv("AGENTBUS_HOME", str(folder / "home"))
    if not (folder / "token").exists():
        await agentbus("realm", "init", "prod", "--host", "127.0.0.1", "--port", str(free_port()), cwd=folder)
        await agentbus("identity", "enroll", "admin.id", "--realm-dir", "prod", "--node", "admin", cwd=folder)
        (folder / "token").write_text((await agentbus("realm", "join-token", "prod", "--agent=*", cwd=folder)).out)
        CHARTER.save(folder / "charter.toml")
    keys = (path.read_text() for path in folder.rglob("*") if path.suffix in (".pem", ".key"))
    return {
        "identity": (folder / "admin.id").read_text(),
        "join token": (folder / "token").read_text(),
        "join key": (folder / "prod/enroller/join.key").read_text().strip().lstrip("-"),
        "machine file": next(folder.glob("prod/*.server")).read_text(),
        "TLS key": next(text for text in keys if "PRIVATE KEY" in text),
        "seed": KeyPair.create().reveal_seed(),
        "chain key": secrets.token_hex(32),
        "webhook": f"https://127.0.0.1:0/hooks/{secrets.token_hex(13)}",
    }


@pytest.fixture(autouse=True)
def restored_process(monkeypatch):
    monkeypatch.setattr(_secret_masking, "_registered", {})
    monkeypatch.setattr(logging.root, "handlers", logging.root.handlers[:])
    yield
    structlog.reset_defaults()


@pytest.fixture
def closed_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield str(reserved.getsockname()[1])


def leaks(secret, text):
    return [word for word in re.findall(r"[\w+-]{24}", secret) if word in text]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("use", USES)
def test_command_shows_no_secret(values, use, closed_port, monkeypatch, capsys):
    use = use.replace("PORT", closed_port)
    if use.startswith("AGENTBUS_SEED"):
        values["seed"] = values["seed"][:-1]
    for kind, secret in values.items():
        for options in ([], ["--debug", "--json"]):
            _secret_masking._registered.clear()
            words = [word.replace("@", secret) for word in use.split()]
            if words[0].isupper():
                monkeypatch.setenv(words.pop(0), secret)
            assert main([*words, *options]) != 0
            shown = "".join(capsys.readouterr())
            assert not leaks(secret, shown), (kind, shown)


@pytest.mark.parametrize("load", [Identity.load, KeyPair.load, lambda value: Node(identity=value)])
def test_traceback_of_a_program_shows_no_secret(values, load):
    for secret in values.values():
        with pytest.raises(ConfigurationError) as caught:
            load(secret)
        assert not leaks(secret, "".join(format_exception(caught.value)) + repr(caught.value))


def test_secret_that_contains_an_earlier_secret_is_masked_completely():
    key = secrets.token_hex(32)
    content = json.dumps({"key": key, "password": "tiger"})
    for value in (key, content):
        _secret_masking.register_if_secret(value)
    assert mask_secrets(f"no file {content}") == "no file [secret]"


def test_log_shows_no_secret_and_stays_json(values, capsys, caplog):
    structlog.reset_defaults()
    for secret in (values[kind] for kind in ("seed", "join token", "TLS key")):
        StandardError().msg(json.dumps({"file": secret}))
        get_logger("agentbus").error("unreadable", file=secret)
        for shown in (json.loads(capsys.readouterr().err.splitlines()[0])["file"], caplog.text):
            assert "[secret]" in shown
            assert not leaks(secret, shown)


def test_usage_error_shows_no_password(capsys):
    assert main(["ps", "nats://anna:tiger@127.0.0.1:0", "--ulr=nats://lion@127.0.0.1:0"]) == 2
    assert not re.search("tiger|lion", capsys.readouterr().err)


@pytest.mark.parametrize("path", ["missing.id", "/run/missing/production-gateway-identity-2.id"])
def test_missing_path_and_public_values_stay_visible(path, capsys):
    assert main(["ps", "--identity", path]) == 1
    assert path in capsys.readouterr().err
    public = f"{KeyPair.create().public} {secrets.token_hex(32)}"
    assert mask_secrets(public) == public
