"""A pytest plugin that blocks connections to default ports, where a developer's own servers may be listening.

The plugin raises an error before the connection is opened, and the test fails even if its code handles the error.
Only connections from the test's own process are checked.
"""

import socket
import sys

import pytest

DEFAULT_PORTS = {
    4222: "nats-server",
    4318: "an OpenTelemetry collector",
    5050: "the beacon",
    6222: "NATS routes",
    7422: "NATS leaf nodes",
    8000: "the gateway",
    8080: "the content gateway",
    8222: "NATS monitoring",
    8470: "the dashboard",
    8545: "an Ethereum node",
    9464: "the metrics endpoint",
}


@pytest.fixture(scope="session")
def refused_ports():
    """Refuse connections to default ports, and yield the set in which the attempts are recorded."""
    refused = set()

    def check(port):
        if port in DEFAULT_PORTS:
            refused.add(port)
            raise ConnectionRefusedError(f"Tests must not connect to port {port}.")

    def guarded(connect):
        def guarded_connect(self, address):
            if isinstance(address, tuple):
                check(address[1])
            return connect(self, address)

        return guarded_connect

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket.socket, "connect", guarded(socket.socket.connect))
        patch.setattr(socket.socket, "connect_ex", guarded(socket.socket.connect_ex))
        if sys.platform != "win32":
            import uvloop  # uvloop does not connect through Python's sockets, so it needs its own patch.

            create_connection = uvloop.Loop.create_connection

            async def guarded_create_connection(self, protocol_factory, host=None, port=None, **options):
                check(port)
                return await create_connection(self, protocol_factory, host, port, **options)

            patch.setattr(uvloop.Loop, "create_connection", guarded_create_connection)
        yield refused


@pytest.fixture(autouse=True)
def no_default_ports(refused_ports):
    yield
    if refused_ports:
        ports = ", ".join(f"{port} ({DEFAULT_PORTS[port]})" for port in sorted(refused_ports))
        refused_ports.clear()
        pytest.fail(
            f"The test tried to connect to a default port: {ports}. "
            "Get a port from `free_port` in harness/nats_server.py.",
            pytrace=False,
        )
