"""The progress of a request for a program, and the files in which an owner stores the requests that have an id.

``requests/`` in the owner's folder has one JSON file for each request. Until the program has run or is refused, its
module is stored beside that file, under the id of the first approval.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import asdict, dataclass, field
from pathlib import Path

from .._support._file_operations import replace_file, sync_path
from ..errors import ConfigurationError
from ..users import UserClaim


@dataclass(slots=True, kw_only=True)
class ProgramRequest:
    """An asker's request to run a program. Only `ApprovedPrograms.advance` changes the last three attributes.

    Attributes:
        id: The id that the asker has chosen, or an empty string if the request ends with its caller.
        program: The content address of the module.
        expires_s: The end of the request, in seconds since 1970.
        approval_ids: The ids under which approvers see the stages ``program`` and ``output``.
        module_sha256: The hash of the stored module, which `RequestFiles.add` sets.
        proofs: The signed answer that has approved each stage, in hexadecimal.
        output_id: The id of the stored result, once the program has run.
        refusal: The error for the asker, if an approver has rejected a stage.
    """

    id: str
    asker: str
    user: UserClaim
    origin: str
    message_id: str
    program: str
    features: list[str]
    expires_s: float
    approval_ids: dict[str, str]
    module_sha256: str = ""
    proofs: dict[str, str] = field(default_factory=dict[str, str])
    output_id: str = ""
    refusal: str = ""

    @property
    def key(self) -> str:
        """The identity of the request. Other askers and other users can use the same id for their own requests."""
        return hashlib.sha256(json.dumps([self.asker, self.user, self.id]).encode()).hexdigest()

    @property
    def needs_module(self) -> bool:
        """Whether the program may still run."""
        return not self.output_id and not self.refusal


class RequestFiles:
    """The stored requests in an owner's folder. All methods block, and raise `OSError`."""

    def __init__(self, owner_folder: Path) -> None:
        self._folder = owner_folder / "requests"

    def load(self) -> list[ProgramRequest]:
        """Return all requests, and delete the modules that a crash has left behind. Raises `ConfigurationError`."""
        requests = [_read_request(file) for file in sorted(self._folder.glob("*.json"))]
        needed = {self._module_file(request) for request in requests if request.needs_module}
        for file in set(self._folder.glob("*.wasm")) - needed:
            file.unlink()
        return requests

    def add(self, request: ProgramRequest, module: bytes) -> None:
        """Store a new request with its module."""
        self._folder.mkdir(mode=0o700, exist_ok=True)
        sync_path(self._folder.parent)
        replace_file(self._module_file(request), module)
        request.module_sha256 = hashlib.sha256(module).hexdigest()
        self.save(request)

    def save(self, request: ProgramRequest) -> None:
        """Store the progress of a request."""
        replace_file(self._request_file(request), json.dumps(asdict(request)).encode())
        sync_path(self._folder)
        if not request.needs_module:
            self._module_file(request).unlink(missing_ok=True)

    def read_module(self, request: ProgramRequest) -> bytes:
        """Return the module of a request whose program has not run."""
        file = self._module_file(request)
        module = file.read_bytes()
        if hashlib.sha256(module).hexdigest() != request.module_sha256:
            raise OSError(f"{file} is not the program that was sent. Restore the file, or let the asker use a new id")
        return module

    def remove(self, request: ProgramRequest) -> None:
        """Delete a request. Its result stays in ``outputs/``, as evidence of what was approved."""
        self._request_file(request).unlink(missing_ok=True)
        self._module_file(request).unlink(missing_ok=True)

    def _request_file(self, request: ProgramRequest) -> Path:
        return self._folder / f"{request.key}.json"

    def _module_file(self, request: ProgramRequest) -> Path:
        return self._folder / f"{request.approval_ids['program']}.wasm"


def _read_request(file: Path) -> ProgramRequest:
    try:
        fields = json.loads(file.read_bytes())
        fields["user"] = UserClaim(*fields["user"])
        return ProgramRequest(**fields)
    except ValueError, TypeError, KeyError:
        raise ConfigurationError(
            f"the stored request {file} is damaged. Restore the file, or delete it so that the asker can start again"
        ) from None
