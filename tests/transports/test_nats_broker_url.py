"""NATS URLs, and that secrets stay secret."""

from __future__ import annotations

import pytest

from agentbus.errors import ConfigurationError, UnknownScheme
from agentbus.transports.nats._broker_url import EndpointServer, servers
from agentbus.transports.nats._transport import Endpoint, NatsTransport


def one(url: str, **more: str) -> EndpointServer:
    (server,) = servers(Endpoint(url=url, **more))  # type: ignore[arg-type]
    return server


def test_forms_of_a_url() -> None:
    assert one("nats://h:1") == EndpointServer(host="h", port=1, secure=False)
    assert one("h") == EndpointServer(host="h", port=4222, secure=False)
    assert one("nats://h:") == EndpointServer(host="h", port=4222, secure=False)
    assert one("h:5") == EndpointServer(host="h", port=5, secure=False)
    assert one("tls://h") == EndpointServer(host="h", port=4222, secure=True)
    assert one("nats://[::1]:7").where == "[::1]:7"
    assert one("nats://u:p%40%2C%25@h") == EndpointServer(host="h", port=4222, secure=False, user="u", password="p@,%")
    assert one("nats://t0ken@h") == EndpointServer(host="h", port=4222, secure=False, token="t0ken")


def test_what_is_given_beside_the_url_wins() -> None:
    assert one("nats://u:p@h", user="a", password="b") == EndpointServer(
        host="h", port=4222, secure=False, user="a", password="b"
    )
    assert one("nats://u:p@h", token="t") == EndpointServer(host="h", port=4222, secure=False, token="t")


def test_several_servers() -> None:
    found = servers(Endpoint(url="tls://a:1, b:2,nats://c"))
    assert [(server.url) for server in found] == ["tls://a:1", "tls://b:2", "nats://c:4222"]


@pytest.mark.parametrize("url", ["", " , ", "nats://", "nats://u:secret@h:port", "nats://:secret@:1", "nats://h:99999"])
def test_what_is_not_a_url_is_refused_without_quoting_it(url: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        servers(Endpoint(url=url))
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("url", ["nats://h:99999", "nats://h:port", "a:1,nats://h:-1", "nats://u:sec/ret@h:1"])
def test_a_wrong_port_is_named(url: str) -> None:
    with pytest.raises(
        ConfigurationError, match="the port of a NATS URL must be a number from 1 to 65535, as in nats://"
    ):
        servers(Endpoint(url=url))


def test_other_schemes_are_refused() -> None:
    with pytest.raises(UnknownScheme, match="ws"):
        servers(Endpoint(url="ws://h"))


def test_no_secret_is_shown() -> None:
    url = "nats://user:secret1@h:1"
    endpoint = Endpoint(url=url, password="secret2", token="secret3", nkey_seed="secret4")
    transport = NatsTransport(url, name="shy")
    shown = f"{endpoint!r} {servers(endpoint)!r} {servers(Endpoint(url=url))!r} {transport!r} {transport.url}"
    assert "secret" not in shown
    assert transport.url == "nats://h:1"


def test_an_entry_without_a_scheme_inherits_the_credentials():
    found = servers(Endpoint(url="tls://ann:p%40ss@one:1,two:2,bob:own@three:3,four:4,nats://five:5,six:6"))
    assert [(each.user, each.password, each.secure) for each in found] == [
        ("ann", "p@ss", True),
        ("ann", "p@ss", True),
        ("bob", "own", True),
        ("ann", "p@ss", True),
        ("", "", False),
        ("", "", False),
    ]
