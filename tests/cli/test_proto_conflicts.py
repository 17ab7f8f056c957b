"""``agentbus proto`` never shadows a standard or an installed module."""

import pytest

from agentbus.cli._types._protoc import compile_python
from agentbus.errors import ConfigurationError


@pytest.fixture
def generate(tmp_path, monkeypatch):
    """Return a function that compiles one empty file, after creating other files in `site` or `out`."""

    def run(name, existing=()):
        for path in (f"protos/{name}.proto", *existing):
            (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / path).touch()
        monkeypatch.syspath_prepend(tmp_path / "site")
        monkeypatch.syspath_prepend(tmp_path / "out")
        return {
            each.as_posix() for each in compile_python(tmp_path / "protos", tmp_path / "out") if each.suffix == ".py"
        }

    return run


@pytest.mark.parametrize(
    ("name", "existing"),
    [
        ("email/v1/a", []),
        ("time/a", []),
        ("nats/a", []),
        ("google/protobuf/a", []),
        ("acme/a", ["site/acme.py"]),
        ("acme/a", ["out/acme.py"]),
        ("a", ["site/a_pb2.py"]),
        ("acme/pay/a", ["site/acme/pay/__init__.py"]),
        ("acme/a", ["site/acme/a_pb2.py"]),
        ("google/shop/a", ["out/google/__init__.py"]),
    ],
)
def test_shadowing_is_refused_before_anything_is_written(generate, tmp_path, name, existing):
    with pytest.raises(ConfigurationError, match="shadow"):
        generate(name, existing)
    assert not list(tmp_path.glob("out/**/*_pb2.py"))


@pytest.mark.parametrize(
    ("name", "existing", "packages"),
    [
        ("google/shop/a", [], ["google/shop"]),
        ("acme/pay/a", ["site/acme/pay/other.py"], []),
        ("acme/email/a", [], ["acme", "acme/email"]),
        ("email/a", ["out/__init__.py"], ["email"]),
        ("acme/a", ["site/acme/__init__.py", "out/acme/__init__.py"], []),
    ],
)
def test_harmless_packages_are_generated_repeatedly(generate, name, existing, packages):
    assert generate(name, existing) == {f"{name}_pb2.py", *(f"{each}/__init__.py" for each in packages)}
    assert generate(name) == {f"{name}_pb2.py"}


def test_copy_of_a_well_known_type_is_not_generated(generate):
    assert generate("google/protobuf/timestamp", ["protos/a.proto"]) == {"a_pb2.py"}
