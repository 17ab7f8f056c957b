"""A plain program starts quickly, because it does not import the features that it does not use."""

import subprocess
import sys

PROGRAM = """
import asyncio, collections, sys

executed = collections.Counter()

def count_modules(event, arguments):
    if event == "exec" and getattr(arguments[0], "co_name", "") == "<module>":
        executed[arguments[0].co_filename] += 1

sys.addaudithook(count_modules)
from agentbus import Agent, Context, Message, Node, rpc

class Hello(Message, package="hello"):
    name: str

class Greeter(Agent):
    @rpc(Hello, Hello)
    async def greet(self, hello: Hello, ctx: Context) -> Hello:
        return hello

async def main():
    async with Node("memory://", agents=[Greeter()]) as node:
        await node.request(Hello(name="Ada"), Hello, to="greeter")

assert "agentbus.transports.memory" not in sys.modules
asyncio.run(main())
assert "structlog" not in sys.modules, "Only `run` needs structlog, which also loads rich."
from agentbus import run

# A dataclass evaluates its annotations. It ignores the error if that starts a circular import, which is then repeated.
repeated = [file for file, count in executed.items() if count > 1 and file.endswith(".py")]
assert not repeated, repeated
print(*sys.modules)
"""
UNUSED = {
    "agentbus._turns",
    "agentbus.bidding._buyer",
    "agentbus.bidding._codec",
    "agentbus.bidding._contract_net",
    "agentbus.entities",
    "agentbus.messaging._durable._trimming._trimmer",
    "agentbus.runtime._durable._backlog_poller",
    "agentbus.runtime._durable._durable_consumer",
    "agentbus.runtime._durable._durable_worker",
    "agentbus.runtime._jobs._award_inbox",
    "agentbus.runtime._jobs._bidder",
    "agentbus.security",
    "agentbus.storage",
    "agentbus.transports.embedded",
    "multiprocessing",
}


def test_a_plain_program_imports_no_unused_feature():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert not UNUSED & set(done.stdout.split())
