"""The agent that the service files run. Replace this module with your own."""

from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, rpc


class Greeter(Agent):
    @rpc(StringValue, StringValue)
    async def greet(self, name: StringValue, ctx: Context) -> StringValue:
        return StringValue(value=f"Hello, {name.value}!")
