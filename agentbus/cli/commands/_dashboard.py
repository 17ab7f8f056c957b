"""Serve a web page that shows a realm's problems, broker, nodes, conversations and history, and metrics for Prometheus.

Open the link that the command prints. docs/guides/dashboard.md describes the controls and the access token. The command
needs the extra `web`. If the broker is not running yet, the command waits for it.

With identities, the role 'operator' can access all data and controls. The role 'observer' sees only nodes, agents,
faults and the failures that occur during polling. The role 'approver' only sees and answers the calls that wait for
approval.

The link signs a browser in with an HttpOnly, SameSite=Strict cookie. A request whose Host or Origin header names
another site gets the status 421 or 403. A proxy may forward requests with or without the path of --public-url.

The view 'Jobs' covers the last 200 jobs of each type, and a job that has moved counts for the agent that did it. The
view fetches the buyers' decisions from their memory, and only while it is open. If a buyer stops before then, the view
shows the winners' records instead. These lack the jobs that never started, and count a wait from the winner's bid.

A notification has the fields text, realm, status ('firing' or 'resolved'), kind, key, title, since, count, error,
cause, explanation, remedy and link. The link contains no token. The effect of another problem is posted only if it
outlasts its cause, but lost events are always posted. A failed post is retried, and a restart repeats no posts. Posts
use no HTTP proxy, and follow no redirects. Zero-width spaces in 'text' prevent mentions and links, so copy commands
from 'remedy' or the dashboard. A metric's incident also has the fields 'scope' and 'escalations', and is posted again
when it spreads or gets much worse.

The metrics have the prefix agentbus_realm_ and the label realm. They are, with their further labels: problem (kind,
title), whose value is the problem's count; connected; nodes; readable (source), which is 0 while a source's metrics are
absent; server_up (server); stream_messages, stream_bytes, stream_limit_bytes, stream_replicas, stream_offline_replicas
and stream_replica_lag (stream); durable_waiting_events, durable_oldest_event_age_seconds and durable_subscribers
(durable); singleton_up and singleton_checkpoint_age_seconds (agent); uplink_up (site); uplink_waiting_events (site,
at); and expiry_timestamp_seconds (subject). Entities and checkpointed agents have entity_unheld_partitions and
entity_waiting_events (agent).
"""

from __future__ import annotations

import os
import sys
from argparse import ArgumentParser, Namespace
from functools import partial
from pathlib import Path
from typing import Any

from agentbus._concurrency._interrupts import run_async
from agentbus.errors import ConfigurationError

from .. import _output as output
from .._broker_connection import a_node
from .._common_options import add_link, add_types, port
from .._error_output import UsageError
from .._types._message_type_registry import load_types

PORT = 8470


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("--host", default="127.0.0.1", help="the address to listen on (default: 127.0.0.1)")
    parser.add_argument("--port", type=port, default=PORT, help=f"the port, or 0 for any free port (default: {PORT})")
    parser.add_argument(
        "--public-url",
        metavar="URL",
        help="the URL that browsers use, such as a reverse proxy's URL; it may include a path",
    )
    parser.add_argument(
        "--tls-cert", metavar="FILE", help="serve HTTPS with this PEM certificate chain, and reload it when it changes"
    )
    parser.add_argument("--tls-key", metavar="FILE", help="the private key of the certificate")
    parser.add_argument("--read-only", action="store_true", help="remove all controls")
    parser.add_argument(
        "--show-token", action="store_true", help="print the link with its token even if the output is not a terminal"
    )
    webhook = parser.add_mutually_exclusive_group()
    webhook.add_argument(
        "--notify",
        metavar="URL",
        help="post each new problem to this webhook, as JSON. Keep a secret URL off the command line (default: "
        "$AGENTBUS_NOTIFY)",
    )
    webhook.add_argument("--notify-file", metavar="FILE", help="read the webhook's URL from this file")
    parser.add_argument("--notify-resolved", action="store_true", help="with --notify: also post when a problem ends")
    parser.add_argument("--key", metavar="FILE", help="the key file (mode 0600) that signs approvals")
    parser.add_argument(
        "--enrolment", metavar="FILE", help="the file with the enrolment (signed certificate) for --key"
    )
    add_link(parser)
    add_types(parser)


def execute(arguments: Namespace) -> int:
    if arguments.read_only and (arguments.key or arguments.enrolment):
        raise UsageError("--read-only removes the controls that need --key. Leave out one of them")
    arguments.notify = _webhook_url(arguments)
    if arguments.notify_resolved and not arguments.notify:
        raise UsageError("--notify-resolved needs a webhook. Add --notify URL or --notify-file FILE")
    run_async(serve(arguments))
    return 0


def _webhook_url(arguments: Namespace) -> str | None:
    if arguments.notify is not None:
        return arguments.notify
    if arguments.notify_file is None:
        return os.environ.get("AGENTBUS_NOTIFY", "").strip() or None
    try:
        return Path(arguments.notify_file).read_text("utf-8-sig").strip()
    except UnicodeDecodeError:
        raise ConfigurationError(f"{arguments.notify_file} is not valid text in UTF-8. Save it as UTF-8") from None
    except OSError as error:
        raise ConfigurationError(
            f"can't read {arguments.notify_file}: {error.strerror}. Give --notify-file a file with the webhook's URL"
        ) from None


async def serve(arguments: Namespace) -> None:
    """Serve the page until SIGTERM or Ctrl-C."""
    from agentbus._web import is_loopback  # These two need the extra.
    from agentbus.monitoring._dashboard import Dashboard

    names = "identity", "host", "port", "tls_cert", "tls_key", "read_only", "notify", "notify_resolved"
    options = {name: getattr(arguments, name) for name in names}
    options |= _approval_options(arguments)
    async with (
        a_node(arguments, stored_data=False, wait=True) as node,
        Dashboard(node, public_url=arguments.public_url, **options) as dashboard,
    ):
        if arguments.json:
            addresses = {"url": dashboard.url, "link": dashboard.link, "listens_on": dashboard.local_url}
            output.record(addresses | {"metrics_token_file": str(dashboard.metrics_token_file)})
        else:
            shows_token = arguments.show_token or output.on_terminal()
            output.line(f"Dashboard of realm {arguments.realm}: {dashboard.link if shows_token else dashboard.url}")
            if not shows_token:
                output.note(f"To sign in, open {dashboard.url}/?token=TOKEN with the token in {dashboard.token_file}")
            output.note(
                f"Prometheus can scrape {dashboard.url}/metrics with the token in {dashboard.metrics_token_file}"
            )
        sys.stdout.flush()
        if arguments.public_url:
            output.note(f"listening on {dashboard.local_url}")
        if not is_loopback(arguments.host) and not dashboard.url.startswith("https:"):
            output.note("The token crosses the network unencrypted. Pass --tls-cert and --tls-key, or use a TLS proxy")
        await node.run()


def _approval_options(arguments: Namespace) -> dict[str, Any]:
    """Load the key and the types for approvals. Without the extra ``security``, the page shows no approvals."""
    try:
        from agentbus.security import KeyPair

        from ._approve._list_and_answer import load_signer, request_text
    except ConfigurationError:
        if arguments.key:
            raise
        return {}
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    known.add_own()
    approver = arguments.identity is not None and arguments.identity.credentials.enrolled.role == "approver"
    signs = arguments.key or arguments.enrolment or approver or KeyPair.from_environment()
    return {"show_request": partial(request_text, known=known), "signer": load_signer(arguments) if signs else None}
