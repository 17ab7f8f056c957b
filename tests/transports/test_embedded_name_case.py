"""Names that differ only in case. On Linux, a symbolic link imitates a disk that ignores case."""

import pytest

from agentbus.errors import ConfigurationError
from agentbus.transport import ConsumerSpec, StreamSpec
from agentbus.transports.embedded import EmbeddedTransport


async def test_streams_and_consumers_never_share_a_folder(tmp_path):
    transport = EmbeddedTransport(str(tmp_path / "server"))
    await transport.connect(timeout_s=60)
    try:
        await transport.ensure_stream(StreamSpec(name="shop", subjects=("shop",)))
        await transport.consume(ConsumerSpec(stream="shop", name="till", filters=("shop",)), print)
        [stream] = tmp_path.glob("server/jetstream/*/*/streams/shop")
        for folder in (stream, stream / "obs" / "till"):
            if not (twin := folder.with_name(folder.name.title())).exists():
                twin.symlink_to(folder)
        with pytest.raises(ConfigurationError, match="'Shop' differs from the stored 'shop' only in case"):
            await transport.ensure_stream(StreamSpec(name="Shop", subjects=("Shop",)))
        with pytest.raises(ConfigurationError, match="'Till' differs from the stored 'till' only in case"):
            await transport.consume(ConsumerSpec(stream="shop", name="Till", filters=("shop",)), print)
    finally:
        await transport.close()
