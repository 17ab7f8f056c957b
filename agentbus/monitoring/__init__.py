"""Prometheus metrics, health checks and OpenTelemetry traces. They need the ``monitoring`` package extra.

`Monitor` serves ``/metrics``, ``/healthz`` and ``/readyz`` for one node. `spans` is a middleware that records traces.

``agentbus dashboard`` shows a whole realm. Its views work as follows:

* Each view has its own address: ``/broker``, ``/nodes``, ``/agent?name=NAME``, ``/conversations``, ``/dead-letters``
  and ``/history?q=WORDS``. On a phone, tables become lists. While the broker is unreachable, the page keeps its last
  numbers, and shows them gray and hatched.
* A CPU usage of 100% is one CPU core, and nodes that share a process show the same usage. The counters of agents with
  the same name are summed. Charts start with the dashboard's first poll. They show the newest 60 polls individually,
  older polls averaged over about 30 s, and a period without polls as one average. Point at a chart, touch it or use the
  arrow keys to read a value.
* A waterfall shows the last 200 model calls, tool calls and waits for approval of a turn, and only those of the last
  process. Below it is the tree of ``agentbus why``, with the arguments and results of tools. The messages of a session
  are not shown.
* A dead letter shows the first 65,536 characters of its payload, unless the event exceeds the broker's size limit, and
  the last 8,000 bytes of its traceback. The names of the fields come from the letter's agent, or from ``--import``. A
  retry or a drop acts on one group, or on the letters whose error contains the filter's text. It affects only the
  letters that the page has counted, and at most the oldest 100,000.
* An approval is valid only for the request that the page showed. A dismissed problem that the broker still shows
  returns after 24 hours.
* A history entry matches if every word appears in its kind, node, agent, error or traceback. The dashboard holds the
  newest 2,000 entries in memory, and searches older entries on the broker. It stores no history of its own.

The dashboard polls while a page is visible, with ``--notify``, and for five minutes after a scrape. It asks the agents
every 2 s and the broker every 5 s, and less often beyond 1,000 agents or durable names. One read finds the age of up to
100 changed backlogs, oldest first. The dashboard has these blind spots:

* Without identities, it does not notice a dead server that holds no replica of the realm's streams.
* It does not report a server that has returned with an empty disk, unless nodes fail because of it.
* It learns from the history which nodes should run. A node repeats its entry every six hours, and the history keeps it
  for a day. A dashboard that starts later does not report that the node has vanished. If a full history has dropped
  entries sooner, the page says that it cannot tell whether a node is missing.
* A node that stops while the broker is unreachable cannot record its stop, and is reported as vanished.

The history combines failures of one type in one behavior, tool or model into at most one entry per second, which has
their number and describes the latest. A stack trace includes up to three chained exceptions, and follows the first
exception of a group. An error's text is cut to 1,000 characters. Entries of turns, tools and models have neither that
text nor source lines, which could quote a conversation. If the stream is missing, or refuses a write for lack of space
or permission, the node drops its entries. While the broker is unreachable, a node buffers the newest 1,024.

Nodes write the history whether or not a dashboard runs. An `AgentBusError` that a handler raises counts as a refusal of
the request, which may be normal. Refusals appear in the history, but are not listed as problems.

The dashboard's first view names the sources that it cannot read. The view Broker lists each durable name with its
subscribers, its unhandled events and the age of the oldest event, and each stream with its replicas and their lag. An
agent's view shows its behaviors, queues, tools, models and failures. The view Conversations lists the running turns,
and the turns, tool calls, tokens and cents of each session. Dead letters are grouped by the innermost line of your own
code in the traceback. Letters without a traceback are grouped only by handler and type of exception.
The button that retries or drops letters, and its confirmation, show how many letters are affected.

Some alerts in ``alerts.yml`` have one rule for the dashboard's metrics and another rule for the nodes' metrics. An
alert's annotations give the cause and the remedy. In the log, ``behavior failed`` includes the traceback, and
``messages dropped`` names the agent, the behavior, the number of messages and the reason. ``a stream is nearly full``
names the setting to raise, and ``agentbus cluster --max-bytes`` enlarges a stream while it is in use. ``dead letters
expire`` gives the command that removes the age limit. The key ``kind`` of ``nats_fault`` gives the error's category.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._monitor import Monitor
    from ._tracing import spans
else:
    from .._support._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__, {"agentbus.monitoring._monitor": ("Monitor",), "agentbus.monitoring._tracing": ("spans",)}
    )

__all__ = ["Monitor", "spans"]
