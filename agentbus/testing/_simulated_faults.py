"""The calls of `Simulation` that inject faults into processes, connections, clocks and disks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import isfinite

from ..errors import ConfigurationError
from ..runtime._node import Node
from ..transports.memory._connection import BROKER
from ..transports.memory._transport import MemoryBroker
from ..transports.memory._uplinks import Uplink
from ._event_triggers import EventTriggers, Trigger
from ._simulated_nodes import NodeRegistry
from ._simulated_process import outside_processes
from ._simulation_event_log import EventLog

SILENCE_S = 3.0
"""The seconds after which the NATS transport gives up a connection whose pings get no reply."""
SYNC_S = 120.0
"""The seconds between two calls of fsync by a nats-server with default settings."""


class SimulatedFaults:
    """A base class of `Simulation`. Faults may overlap, and ending a fault that is not in effect does nothing."""

    def __init__(self, broker: MemoryBroker, members: NodeRegistry, log: EventLog) -> None:
        self.log = log
        self._broker = broker
        self._members = members
        self._ping_timeouts: dict[str, asyncio.TimerHandle] = {}  # of the nodes that are silently disconnected
        self._event_triggers = EventTriggers()
        log.listeners.append(self._event_triggers.observe)
        broker.exchange.network.before_arrival = self._event_triggers.run_due
        broker.exchange.storage.undo_s = SYNC_S

    def pause(self, name: str) -> None:
        """Suspend a node's tasks, timers and traffic until `resume`, as SIGSTOP does.

        Its clock continues, and it stays connected. A crash or a stop ends the pause.
        """
        self._members.get(name).pause()

    def resume(self, name: str) -> None:
        """Continue a paused node. Its overdue timers fire at once."""
        self._members.get(name).resume()

    def supervise(self, name: str) -> None:
        """Restart a node whenever it exits by itself or fails to start, as a service manager does.

        The pauses between restarts grow from half a second to a minute. If the node is down, it is started at once in
        the background. After `crash` or `stop`, it stays down until the next call of `supervise` or `restart`.
        """
        self._members.get(name).supervise()

    def running(self, name: str) -> Node | None:
        """Return the current node of this name, or None while it is starting, stopping or down."""
        node = self._members.get(name).node
        return node if node is not None and node.is_running else None

    def disconnect(self, name: str, *, silent: bool = False) -> None:
        """Break a node's connection. It cannot connect again until `reconnect`, even if it is restarted.

        Messages in flight are lost, the node is not ready, and the broker removes its subscriptions.

        Args:
            silent: Stall the traffic instead, as a pulled cable does. Nothing is lost if you call `reconnect` within
                3 s. After that, the node gives up the connection, while the broker still routes messages to it.
        """
        node = self._members.get(name).node
        self.log.record("disconnect", name, reason="silent" if silent else "reset")
        self._broker.exchange.unreachable.add(name)
        if node is None:
            return
        if not silent:
            node.wire.break_connection("connection reset")
            node.wire.remove_routes()
        elif name not in self._ping_timeouts:
            node.wire.hold_traffic("disconnect")
            self._ping_timeouts[name] = asyncio.get_running_loop().call_later(
                SILENCE_S, node.wire.break_connection, "no reply to pings", context=outside_processes()
            )

    def reconnect(self, name: str) -> None:
        """End `disconnect`. The node connects again within half a second."""
        node = self._members.get(name).node
        if name not in self._broker.exchange.unreachable:
            return
        self.log.record("reconnect", name)
        if timeout := self._ping_timeouts.pop(name, None):
            timeout.cancel()
        if node is not None:
            node.wire.release_traffic("disconnect")
        self._broker._make_reachable(name)  # pyright: ignore[reportPrivateUsage]

    def uplink(self, name: str, *, delay_s: tuple[float, float] = (0.0, 0.0), bytes_per_s: float | None = None) -> None:
        """Slow down all traffic from a node to the broker, including writes and acknowledgements.

        Messages stay in order, and those in flight still arrive after a crash. The setting survives restarts, and a
        call without options ends it. Use `link` to delay the other direction.

        Args:
            delay_s: The minimum and maximum latency in seconds, drawn for each message.
            bytes_per_s: The bandwidth, which is unlimited by default.
        """
        self._members.get(name)
        uplink = Uplink(delay_s, bytes_per_s)
        self._broker.exchange.uplinks.settings[name] = uplink
        self.log.record("link", name, BROKER, reason=repr(uplink))

    def skew_clock(self, name: str, offset_s: float) -> None:
        """Set a node's wall clock `offset_s` seconds ahead of the true time, or behind it if the number is negative.

        Timers are not affected. The offset survives restarts, and 0 corrects the clock.
        """
        if not isfinite(offset_s):
            raise ConfigurationError(f"offset_s={offset_s} is invalid. Use a finite number of seconds.")
        self._members.get(name).clock_offset_s = offset_s
        self.log.record("clock", name, reason=f"{offset_s:+g} s")

    def lose_writes(self, last_s: float, *, stream: str = "") -> None:
        """Crash the broker and undo its recent writes, as a power loss does. Continue with ``restart("broker")``.

        The lost messages' ids are forgotten, their sequence numbers are reused, and keys get their earlier values back.

        Args:
            last_s: How many seconds of writes are lost. The maximum is 120, the default sync interval of nats-server.
            stream: The name of the only stream that loses writes. By default, all streams and buckets do.
        """
        if not 0 <= last_s <= SYNC_S:
            raise ConfigurationError(f"last_s={last_s} is invalid. Use a number of seconds from 0 to {SYNC_S:g}.")
        storage = self._broker.exchange.storage
        names = [each.spec.name for each in storage.streams]
        if stream and stream not in names:
            raise ConfigurationError(f"there is no stream {stream!r}. Choose one of {names}.")
        self._broker.stop_broker()
        for name in [stream] if stream else names:
            if lost := storage.roll_back(name, asyncio.get_running_loop().time() - last_s):
                self.log.record("lose", BROKER, name, reason=f"{lost} writes")

    def forget_message_ids(self) -> None:
        """Make all streams forget the ids by which they detect duplicates, so that a repeated write is stored again.

        A real server forgets an id after the duplicate window, or at a restart if the message was overwritten.
        """
        for stream in self._broker.exchange.storage.streams:
            stream.clear_ids()
        self.log.record("lose", BROKER, reason="message ids")

    def at_event(
        self, kind: str, action: Callable[[], object], *, source: str = "", target: str = "", subject: str = ""
    ) -> Callable[[], None]:
        """Call `action` once, right after the next event that `log.find` would return for these arguments.

        With the kind ``"store"``, the action runs after a write is stored, and before its acknowledgement arrives.

        Returns:
            A function that stops waiting for the event.
        """
        return self._event_triggers.arm(Trigger(kind, source, target, subject, action))
