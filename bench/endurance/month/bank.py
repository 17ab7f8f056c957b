"""The bank's HTTP service, and the call that the shop makes to it.

The bank records each accepted call with its ``Idempotency-Key``, and the audit counts one effect for each key.
"""

from __future__ import annotations

import signal
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer

import httpx

from . import records

HOST = "c"
PORT = 8080
URL = f"http://{HOST}:{PORT}"
EFFECTS = ("charge", "payout")
FAULT_FILE = "bank-fault"
"""The file in the run's folder that names the current fault. It is empty while the bank works."""
LOST_REPLY = "lost reply"
OVERLOAD = "status 503"
DOWN = "refused connection"
ERRORS = {LOST_REPLY: "RemoteProtocolError", OVERLOAD: "HTTPStatusError", DOWN: "ConnectError"}
"""The error that httpx raises for each fault."""


async def post(client: httpx.AsyncClient, effect: str, order: str, key: str) -> None:
    """Call the bank once, and leave any error to agentbus, as docs/guides/failures.md recommends."""
    try:
        response = await client.post(f"/{effect}/{order}", headers={"Idempotency-Key": key})
        response.raise_for_status()
    except httpx.HTTPError as error:
        records.append("bank error", effect=effect, error=type(error).__name__)
        raise


class Teller(BaseHTTPRequestHandler):
    timeout = 2.0  # A machine that loses its power leaves its connection open.

    def do_POST(self) -> None:
        fault = (records.RUN_FOLDER / FAULT_FILE).read_text("utf-8")
        if fault == OVERLOAD:
            self.send_error(HTTPStatus.SERVICE_UNAVAILABLE)
            return
        _, effect, order = self.path.split("/")
        records.append(effect, order=order, key=self.headers["Idempotency-Key"])
        if fault != LOST_REPLY:
            self.send_response(HTTPStatus.NO_CONTENT)
            self.end_headers()


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    (records.RUN_FOLDER / FAULT_FILE).write_text("", "utf-8")
    with HTTPServer((HOST, PORT), Teller) as server, suppress(KeyboardInterrupt):
        print(URL, flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
