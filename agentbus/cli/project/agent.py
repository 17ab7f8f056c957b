"""A thermostat: an agent that says when to heat a room, and warns when a room is much too warm."""

from agentbus import Agent, Context, Message, rpc


class Reading(Message, package="climate"):
    """The temperature of a room."""

    room: str
    celsius: float


class Advice(Message, package="climate"):
    """The answer to a reading."""

    text: str


class TooWarm(Message, package="climate"):
    """An event: a room is much too warm."""

    room: str


class Thermostat(Agent):
    """Keeps rooms at a temperature."""

    def __init__(self, target: float = 21.0) -> None:
        self.target = target

    @rpc(Reading, Advice)
    async def advise(self, reading: Reading, ctx: Context) -> Advice:
        """Says whether to heat the room."""
        if reading.celsius > self.target + 5:
            await ctx.publish(TooWarm(room=reading.room))
        return Advice(text="heat" if reading.celsius < self.target else "do not heat")
