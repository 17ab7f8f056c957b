"""The encodings of a key file."""

import pytest

from agentbus.chain._account_key import AccountKey
from agentbus.errors import ConfigurationError

SECRET = "1f" * 32


def test_key_file_may_start_with_a_byte_order_mark(tmp_path):
    (tmp_path / "plain.key").write_text(SECRET, "utf-8")
    (tmp_path / "marked.key").write_text(f"0x{SECRET}\r\n", "utf-8-sig")
    assert AccountKey(tmp_path / "marked.key").address == AccountKey(tmp_path / "plain.key").address


@pytest.mark.parametrize("content", [SECRET.encode("utf-16"), SECRET.encode() + b"\xa0", bytes(range(224, 256))])
def test_key_file_in_another_encoding_is_refused_without_showing_its_content(tmp_path, content):
    (tmp_path / "chain.key").write_bytes(content)
    with pytest.raises(ConfigurationError, match="Save it as UTF-8") as raised:
        AccountKey(tmp_path / "chain.key")
    assert SECRET[:8] not in str(raised.value)
    assert raised.value.__suppress_context__
