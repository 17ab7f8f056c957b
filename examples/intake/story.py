"""Runs the service in two processes, uploads documents, kills a process, and checks the results."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from contextlib import aclosing
from itertools import cycle, islice
from pathlib import Path
from signal import SIGKILL
from tempfile import TemporaryDirectory
from typing import TextIO

from agentbus import Node
from agentbus.storage.turns import TurnHandle

from ..processes import Fleet, broker
from .classifiers import Model, Own, Partner, Rented
from .documents import Documents
from .messages import Decision, Document, Upload
from .store import Store
from .vendor_api import VendorApi

INVOICE = "Invoice 17: please pay 240 euros within 14 days."
CONTRACT = "The tenant and the landlord agree on the following terms."
POSTCARD = "See you at the lake on Sunday!"
BULK = 150


async def submit(node: Node, upload: Upload) -> TurnHandle[Document]:
    return await node.submit(Documents.process, upload, to="documents", id=upload.id)


async def time_upload(node: Node, upload: Upload) -> float:
    """Return the seconds until a document is done."""
    now = asyncio.get_running_loop().time
    started_s = now()
    await (await submit(node, upload)).result()
    return now() - started_s


async def upload_all(node: Node, fleet: Fleet) -> None:
    await submit(node, Upload(id="postcard", customer="large", text=POSTCARD))
    texts = islice(cycle([INVOICE, CONTRACT]), BULK)
    bulk = [await submit(node, Upload(id=f"bulk-{n}", customer="large", text=text)) for n, text in enumerate(texts)]
    print(f"A customer has uploaded {BULK + 1} documents, although no process runs.", flush=True)
    for name in ("a", "b"):
        await fleet.start(name)
    await bulk[20].result()

    urgent_s = await time_upload(node, Upload(id="urgent", customer="large", text=INVOICE, urgency=1))
    print(f"An urgent document is done after {urgent_s:.1f} s.", flush=True)
    small_s = await time_upload(node, Upload(id="small", customer="small", text=CONTRACT))
    print(f"Another customer's document is done after {small_s:.1f} s.", flush=True)

    print("Process a is killed with kill -9.", flush=True)
    fleet.send("a", SIGKILL)
    await asyncio.gather(*(turn.result() for turn in bulk))

    print("A person labels the document about which the model is unsure.", flush=True)
    postcard = node.turn(Documents.process, to="documents", id="postcard")
    await postcard.signal(Decision(label="private"))
    await postcard.result()


def report(documents: list[Document], api: VendorApi) -> bool:
    """Print the results, and return whether each document is done and was billed once."""
    for title, values in [
        ("Labels", Counter(document.label for document in documents)),
        ("Jobs", Counter(document.classifier for document in documents)),
    ]:
        print(f"{title}: {', '.join(f'{name} {count}' for name, count in values.most_common())}.")
    print(f"The API billed {len(api.keys)} lookups, and throttled {api.throttled} calls.")
    is_exact = sum(document.status == "done" for document in documents) == len(api.keys) == BULK + 3
    print("Each document was processed once." if is_exact else "The results are wrong.")
    return is_exact


async def run_intake(model: Model, log: TextIO) -> bool:
    """Run the story, and return whether its results are right."""
    api = VendorApi()
    with TemporaryDirectory(prefix="intake-") as folder:
        database = Path(folder, "intake.db")
        store = Store(database)
        async with (
            api.serve() as api_url,
            broker("intake", log) as url,
            aclosing(Fleet("examples.intake.worker", url, log)) as fleet,
            Node(url, name="office", agents=[Own(model), Rented(model), Partner(model)], healing=True) as node,
        ):
            os.environ.update(INTAKE_API=api_url, INTAKE_DATABASE=str(database))
            await upload_all(node, fleet)
        return report(store.documents(), api)
