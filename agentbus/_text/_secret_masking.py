"""Keep secrets out of errors and logs, above all a secret that was given in place of its file's path.

`mask_secrets` recognizes join tokens, NKEY seeds, JWTs and PEM keys by their form. Other secrets are random strings,
which look the same as ids and hashes. They are masked after they have been registered in this process. An error may
quote, escape or shorten a value, so the random parts of the value are registered separately.
"""

from __future__ import annotations

import os
import re
from hashlib import blake2b

MASK = "[secret]"
_KNOWN_FORMS = re.compile(
    r"abjoin\d\.[\w-]{8,}"
    r"|S(?<![A-Z0-9]S)[UAO]A[A-Z2-7]{30,}"
    r"|eyJ(?<![\w-]eyJ)[\w-]{8,}\.eyJ[\w.-]+"
    r"|-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----(?:[A-Za-z0-9+/=\s]|\\+[nr])*"
)
_URL_CREDENTIALS = re.compile(
    r'(?<=://)[^\s/:"\[]*:(?!\d+/)[^\s"]*(?=@)'  # A password may contain a slash or an at sign.
    r'|(?<=://)[^\s/"]+(?=@)'  # a token
    r"|(?<=://)[^\s/:@\[]*:(?!\d+\b)[^\s/@]+$"  # The text was cut off within the password.
)
_WORD = re.compile(r"[\w+=-]{20,}")
_RANDOM = re.compile(r"[0-9a-fA-F]{32}|(?:[A-Z].*){5}|^.{43}$")  # 32 bytes have 43 characters in base64
_WEBHOOK = re.compile(r"https?:/+[^/]+/.")
_PREFIX = 16
"""The length from which the start of a random string is masked."""

_registered: dict[str, None] = {}
"""A regular expression for each registered secret."""


def mask_secrets(text: str) -> str:
    """Replace the secrets in a string with `MASK`. JSON stays valid."""
    for pattern in sorted(_registered, key=len, reverse=True):  # A long secret may contain a shorter one.
        text = re.sub(pattern, MASK, text)
    return _KNOWN_FORMS.sub(MASK, text)


def mask_credentials(error: str) -> str:
    """Like `mask_secrets`, but also mask the credentials of every URL. Use it for the error texts of applications."""
    return mask_secrets(_URL_CREDENTIALS.sub(MASK, error)) if error else error


def abbreviate_tokens(text: str) -> str:
    """Shorten each word that may be a key or a token. Different words still look different."""

    def abbreviate(word: re.Match[str]) -> str:
        if not any(map(str.isdigit, word[0])):
            return word[0]
        return f"{word[0][:4]}...{blake2b(word[0].encode(), digest_size=2).hexdigest()}"

    return _WORD.sub(abbreviate, text)


def register_if_secret(path: str | os.PathLike[str]) -> None:
    """Register a value that should be the path of a secret file, but looks like the content of such a file.

    The name of a missing file stays visible, unless it looks random.
    """
    value = os.fspath(path).strip()
    is_content = value.startswith("{") or "\n" in value or _WEBHOOK.match(value)
    if not is_content and (os.path.exists(value) or os.path.isdir(os.path.dirname(value))):
        return
    words = [word for word in _WORD.findall(value) if _RANDOM.search(word)]
    if len(value) >= _PREFIX and (is_content or _KNOWN_FORMS.match(value)):
        for form in (value, os.path.normpath(value)):
            _registered.update(dict.fromkeys(map(re.escape, (form, repr(form)[1:-1]))))
    _registered.update({rf"{re.escape(word[:_PREFIX])}[\w+=-]*": None for word in words})


def register_url_credentials(text: str) -> None:
    """Register the password or the token of each URL in a string."""
    for credentials in re.findall(r"://([^\s,]+)@", text):
        _registered[rf"(?<=/){re.escape(credentials)}(?=@)"] = None
