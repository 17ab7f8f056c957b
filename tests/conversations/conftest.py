"""Fixtures of the tests of language-model agents."""

import pytest


@pytest.fixture(scope="session")
def empty_folder(tmp_path_factory):
    return tmp_path_factory.mktemp("empty")


@pytest.fixture(autouse=True)
def no_root_certificates(empty_folder):
    """Each model's HTTP client would load all public root certificates, which takes longer than most tests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("SSL_CERT_FILE", raising=False)
        patch.setenv("SSL_CERT_DIR", str(empty_folder))
        yield
