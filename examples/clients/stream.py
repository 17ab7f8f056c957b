"""Read the streaming reply of the stove in boiler.py, using only nats-py."""

import json
from itertools import count

from nats.aio.client import Client


async def warm(nc: Client) -> None:
    """Print each temperature as it arrives. `nc` is a connected client."""
    inbox = nc.new_inbox()
    answer = await nc.subscribe(inbox)
    request = json.dumps({"room": "kitchen"}).encode()
    await nc.publish("default.to.stove.climate-Target", request, inbox, headers={"Content-Type": "application/json"})
    try:
        for number in count(1):
            part = await answer.next_msg(timeout=10)
            headers = part.headers or {}
            if "Nats-Service-Error" in headers:
                raise RuntimeError(headers["Nats-Service-Error"])
            if headers.get("Agentbus-Parts") == str(number - 1):
                break
            if headers.get("Agentbus-Part") != str(number):
                raise RuntimeError("no agent listens, or parts are missing")
            print(json.loads(part.data)["celsius"])
    finally:
        await answer.unsubscribe()
