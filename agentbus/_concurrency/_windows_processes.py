"""What Windows needs in place of SIGTERM, the parent-death signal, inherited descriptors and ``exec``.

* A process that handles SIGTERM creates an event with its process id in the name. Its parent sets the event, and a
  thread then raises SIGTERM inside the process. A process without the event is killed, as SIGTERM would kill it.
* A child belongs to a job object, and Windows kills the child when the parent's handle of the job closes.
* A program that restarts itself stays as the parent of the later runs, so that its shell keeps waiting for it.
"""

from __future__ import annotations

import ctypes
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, NoReturn

from .._support._win32 import call

NEW_PROCESS_GROUP, BREAKAWAY_FROM_JOB, NO_WINDOW = 0x200, 0x1000000, 0x8000000
_STOP_EVENT = "Local\\agentbus-stop-{}"
_EVENT_MODIFY_STATE, _INFINITE = 2, 0xFFFFFFFF
_PROCESS_TERMINATE, _PROCESS_SET_QUOTA = 1, 0x100
_EXTENDED_LIMITS, _SILENT_BREAKAWAY_OK, _KILL_ON_JOB_CLOSE = 9, 0x1000, 0x2000
_HANDLE_INHERIT = 1
_RESTART_FILE = "AGENTBUS_RESTART_FILE"
_restart_file = os.environ.pop(_RESTART_FILE, "")  # The children of this process must not inherit it.


def start(
    command: Sequence[str | Path], *, handles: Sequence[int] = (), popen: Any = subprocess.Popen, **options: Any
) -> subprocess.Popen[bytes]:
    """Start a process that inherits only its standard streams and `handles`. `options` are those of `Popen`."""
    if command[0] == sys.executable and (base := getattr(sys, "_base_executable", sys.executable)) != sys.executable:
        # A virtual environment's python.exe only launches the real Python, whose process id would then be unknown.
        command = [base, *command[1:]]
        options["env"] = {**(options.get("env") or os.environ), "__PYVENV_LAUNCHER__": sys.executable}
    for handle in handles:
        call("SetHandleInformation", handle, _HANDLE_INHERIT, _HANDLE_INHERIT)
    if sys.platform == "win32":
        options["startupinfo"] = subprocess.STARTUPINFO(lpAttributeList={"handle_list": list(handles)})
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        with suppress(OSError):  # With a list of handles, redirected streams are inherited only if they are named.
            os.fstat(number)
            options.setdefault(name, number)
    return popen(command, **options)


@cache
def accept_stop_requests() -> None:
    """Let `request_stop` raise SIGTERM in this process."""
    event = call("CreateEventW", None, False, False, _STOP_EVENT.format(os.getpid()), returns_handle=True)

    def relay() -> None:
        while call("WaitForSingleObject", event, _INFINITE, check=False) == 0:
            signal.raise_signal(signal.SIGTERM)

    threading.Thread(target=relay, name="agentbus: stop requests", daemon=True).start()


def request_stop(pid: int) -> bool:
    """Raise SIGTERM in a process. Return False if that process does not accept stop requests."""
    event = call("OpenEventW", _EVENT_MODIFY_STATE, False, _STOP_EVENT.format(pid), returns_handle=True, check=False)
    if event:
        call("SetEvent", event)
        call("CloseHandle", event)
    return bool(event)


def kill_with_parent(pid: int) -> Callable[[], object]:
    """Put a child into its own job. Its children stay outside, because an embedded server must outlive it."""
    job = call("CreateJobObjectW", None, None, returns_handle=True)
    limits = (ctypes.c_uint32 * (36 if sys.maxsize > 1 << 32 else 28))()  # JOBOBJECT_EXTENDED_LIMIT_INFORMATION
    limits[4] = _KILL_ON_JOB_CLOSE | _SILENT_BREAKAWAY_OK  # LimitFlags
    call("SetInformationJobObject", job, _EXTENDED_LIMITS, limits, ctypes.sizeof(limits))
    with suppress(OSError):  # The child has already exited.
        process = call("OpenProcess", _PROCESS_TERMINATE | _PROCESS_SET_QUOTA, False, pid, returns_handle=True)
        try:
            call("AssignProcessToJobObject", job, process)
        finally:
            call("CloseHandle", process)
    return partial(call, "CloseHandle", job)


def restart(command: Sequence[str], variables: Mapping[str, str]) -> NoReturn:
    """Run the command in a child, and exit with its status.

    A child that must restart too writes its `variables` to a file and exits, so that there is no chain of parents.
    """
    if _restart_file:
        Path(_restart_file).write_text(json.dumps(dict(variables)), "utf-8")
        os._exit(0)
    request = Path(tempfile.gettempdir(), f"agentbus-restart-{os.urandom(8).hex()}")
    for name in ("SIGINT", "SIGBREAK"):  # The console sends these to the child too.
        signal.signal(signal.Signals[name], signal.SIG_IGN)
    while True:
        child = start(command, env={**os.environ, **variables, _RESTART_FILE: str(request)})
        close_job = kill_with_parent(child.pid)
        status = child.wait()
        close_job()
        if not request.exists():
            os._exit(ctypes.c_int(status).value)
        variables = json.loads(request.read_bytes())
        request.unlink()
