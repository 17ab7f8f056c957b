"""The entries of a URL that lists several NATS servers."""

from agentbus.transports.nats._broker_url import Endpoint, servers


def test_an_entry_without_a_scheme_inherits_the_credentials():
    found = servers(Endpoint("tls://ann:p%40ss@one:1,two:2,bob:own@three:3,four:4,nats://five:5,six:6"))
    assert [(each.user, each.password, each.secure) for each in found] == [
        ("ann", "p@ss", True),
        ("ann", "p@ss", True),
        ("bob", "own", True),
        ("ann", "p@ss", True),
        ("", "", False),
        ("", "", False),
    ]
