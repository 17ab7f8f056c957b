"""Report the failure of a command in one line on standard error."""

from __future__ import annotations

import sys

from agentbus._text._terminal_escaping import json_text, printable, printable_lines
from agentbus.errors import AgentBusError, ConfigurationError


class UsageError(ConfigurationError):
    """The arguments are wrong in a way that argparse cannot detect. The exit status is 2."""


EXTRAS = {
    "cryptography": "security",
    "nacl": "security",
    "nkeys": "security",
    "numpy": "learning",
    "openai": "models",
    "pydantic": "models",
    "pydantic_core": "models",
    "river": "detection",
    "starlette": "web",
    "uvicorn": "web",
    "watchfiles": "reload",
}
"""The optional packages, and the extra that installs each."""


def not_installed(error: ModuleNotFoundError) -> ConfigurationError | None:
    """Return the error for a missing package of an extra, or None for any other module."""
    package = (error.name or "").partition(".")[0]
    if package not in EXTRAS:
        return None
    install = f'pip install "agentbus-network[{EXTRAS[package]}]"'
    return ConfigurationError(f"{package} is not installed. Run {install}")


def report(error: AgentBusError, *, as_json: bool) -> None:
    """Print the error's type and text, without secrets."""
    from agentbus._text._secret_masking import MASK, mask_secrets

    message = mask_secrets(str(error))
    if MASK in message:
        message += " (A value that looks like a secret is hidden. If a file is expected, pass the file's path.)"
    kind = "" if isinstance(error, UsageError) else type(error).__name__
    if as_json:
        fields = {"error": kind or "UsageError", "text": message, "retryable": error.retryable}
        print(json_text(fields, ensure_ascii=True), file=sys.stderr)
        return
    # Spaces inside a line stay, because they may belong to a name or to a suggested command.
    lines = (line.strip(" \t\r") for line in message.split("\n"))
    text = printable(" ".join(filter(None, lines)))
    print(": ".join(part for part in ("error", kind, text) if part), file=sys.stderr)


def print_traceback(error: BaseException) -> None:
    """Print the error's traceback to standard error, through the terminal filter."""
    from traceback import format_exception

    from agentbus._text._secret_masking import mask_secrets

    print(printable_lines(mask_secrets("".join(format_exception(error)))), end="", file=sys.stderr)
