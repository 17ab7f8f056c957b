"""The TLS certificate of a web server, which is reloaded when its files change."""

from __future__ import annotations

import os
import ssl

from ..errors import ConfigurationError
from ..observability._loggers import get_logger

FilePath = str | os.PathLike[str]


def tls_context(cert: FilePath | None, key: FilePath | None) -> ssl.SSLContext | None:
    """Return a server context that reloads these PEM files when they change, or None if there is no certificate.

    Raises:
        ConfigurationError: The files cannot be loaded.
    """
    if cert is None:
        if key is not None:
            raise ConfigurationError("a TLS key needs its certificate. Set --tls-cert (tls_cert=) too")
        return None
    certificate = _ReloadingCertificate(cert, key)
    certificate.context.sni_callback = certificate.on_handshake  # OpenSSL also calls it if a client sends no name.
    return certificate.context


class _ReloadingCertificate:
    """Checks the files at each handshake, and keeps the last certificate that could be loaded with its key."""

    def __init__(self, cert: FilePath, key: FilePath | None) -> None:
        # Links are not resolved, because certbot and Kubernetes renew a certificate by changing a link.
        self._cert = os.path.abspath(cert)
        self._key = None if key is None else os.path.abspath(key)
        self._versions = self._file_versions()
        self.context = self._load()

    def on_handshake(self, connection: ssl.SSLSocket | ssl.SSLObject, *_: object) -> None:
        versions = self._file_versions()
        if versions != self._versions:
            self._versions = versions
            try:
                self.context = self._load()
            except ConfigurationError as error:
                get_logger("agentbus").warning("the server keeps its previous TLS certificate", why=str(error))
        connection.context = self.context

    def _file_versions(self) -> list[tuple[int, ...]]:
        try:
            files = [os.stat(path) for path in (self._cert, self._key) if path is not None]
        except OSError:
            return []
        return [(file.st_ino, file.st_size, file.st_mtime_ns, file.st_ctime_ns) for file in files]

    def _load(self) -> ssl.SSLContext:
        # A failed load can leave a context without a usable key, so each load gets a new context.
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        try:
            # Without a password, OpenSSL would prompt on the terminal.
            context.load_cert_chain(self._cert, self._key, password="")
        except OSError as error:
            raise ConfigurationError(
                f"cannot load the TLS certificate {self._cert} with the key {self._key or 'in that file'} ({error}). "
                "Set --tls-cert and --tls-key to the PEM files of a certificate and its unencrypted key"
            ) from error
        return context
