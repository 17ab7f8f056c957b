"""List the public names of agentbus. ``make reference`` stores the list in ``public_names.txt``."""

import importlib
from pathlib import Path

import agentbus

PACKAGE = Path(agentbus.__file__).parent
STORED = Path(__file__).with_suffix(".txt")


def public_modules():
    """The modules without a leading underscore in their path, except generated code and the project template."""
    for file in sorted(PACKAGE.rglob("*.py")):
        parts = file.relative_to(PACKAGE).with_suffix("").parts
        parts = parts[:-1] if parts[-1] == "__init__" else parts
        if not any(part.startswith("_") or part in ("wire", "v1", "project") for part in parts):
            yield importlib.import_module(".".join(("agentbus", *parts)))


def listing():
    names = sorted(f"{module.__name__}.{name}" for module in public_modules() for name in module.__all__)
    return "".join(f"{name}\n" for name in names)


if __name__ == "__main__":
    STORED.write_text(listing())
