"""Calls of the Windows API, and the file functions that Python lacks on Windows.

Use the file functions through `_file_operations`, which works on every system.

Reference: https://learn.microsoft.com/windows/win32/api/
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Generator
from contextlib import contextmanager, suppress
from ctypes import byref, c_int, c_size_t, c_ssize_t, c_uint32, c_void_p, c_wchar_p
from functools import cache
from importlib import import_module
from typing import Any

_ctypes: Any = ctypes  # Type checkers on other systems do not know its names for Windows.

SHARING_VIOLATION, _LOCK_VIOLATION = 32, 33
_GENERIC_READ, _GENERIC_WRITE, _GENERIC_ALL = 1 << 31, 1 << 30, 1 << 28
_READ_DATA, _WRITE_DATA, _APPEND_DATA, _WRITE_DAC, _WRITE_OWNER = 1, 2, 4, 1 << 18, 1 << 19
_SHARE_READ, _SHARE_WRITE, _SHARE_DELETE = 1, 2, 4
_CREATE_NEW, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 3, 4
_FAIL_IMMEDIATELY, _EXCLUSIVE_LOCK = 1, 2
_CURRENT_PROCESS, _TOKEN_QUERY, _TOKEN_USER = -1, 8, 1
_FILE_OBJECT, _OWNER_AND_DACL, _ACCESS_ALLOWED = 1, 5, 0
_ADMINISTRATORS = "S-1-5-32-544"
_PUBLIC_GROUPS = ("S-1-1-0", "S-1-5-4", "S-1-5-11", "S-1-5-32-545", "S-1-5-32-546")
"""Everyone, Interactive, Authenticated Users, Users and Guests."""


class _SecurityAttributes(ctypes.Structure):
    _fields_ = (("size", c_uint32), ("descriptor", c_void_p), ("inherit", c_int))


class _Overlapped(ctypes.Structure):
    _fields_ = (("internal", c_void_p * 2), ("offset", ctypes.c_uint64), ("event", c_void_p))


class _AccessEntry(ctypes.Structure):
    _fields_ = (("type", ctypes.c_uint8), ("header", ctypes.c_uint8 * 3), ("rights", c_uint32))  # The SID follows.


class _MemoryCounters(ctypes.Structure):
    _fields_ = (("header", c_uint32 * 2), ("peak", c_size_t), ("working_set", c_size_t), ("others", c_size_t * 6))


@cache
def _function(name: str, returns_handle: bool) -> Any:
    library, _, name = name.rpartition(".")
    function = _ctypes.WinDLL(library or "kernel32", use_last_error=True)[name]
    function.restype = c_ssize_t if returns_handle else c_int
    return function


def call(name: str, *arguments: object, returns_handle: bool = False, check: bool = True) -> int:
    """Call ``FUNCTION`` of kernel32, or ``LIBRARY.FUNCTION``. With `check`, a result of 0 or -1 raises `OSError`."""
    words = (c_void_p(each) if isinstance(each, int) else each for each in arguments)
    result: int = _function(name, returns_handle)(*words)
    if check and result in (0, -1):
        raise _ctypes.WinError(_ctypes.get_last_error())
    return result


def working_set_bytes() -> int:
    """Return the resident memory of this process."""
    counters = _MemoryCounters()
    call("K32GetProcessMemoryInfo", _CURRENT_PROCESS, byref(counters), ctypes.sizeof(counters))
    return counters.working_set


def handle_of(descriptor: int) -> int:
    """Return the handle behind a file descriptor."""
    return import_module("msvcrt").get_osfhandle(descriptor)


def descriptor_of(handle: int, flags: int = 0) -> int:
    """Return a binary file descriptor that owns the handle."""
    return import_module("msvcrt").open_osfhandle(handle, flags)


def open_file(path: str, flags: int, *, only_writer: bool = False) -> int:
    """Open a file so that it can be renamed or deleted meanwhile. Only this user has access to a new file."""
    access = _GENERIC_READ | (_GENERIC_WRITE if flags & (os.O_WRONLY | os.O_RDWR) else 0)
    sharing = _SHARE_READ | _SHARE_DELETE | (0 if only_writer else _SHARE_WRITE)
    creation = _CREATE_NEW if flags & os.O_EXCL else _OPEN_ALWAYS if flags & os.O_CREAT else _OPEN_EXISTING
    with _naming(path):
        handle = call("CreateFileW", path, access, sharing, byref(_private("")), creation, 0, 0, returns_handle=True)
    descriptor = descriptor_of(handle, flags & os.O_APPEND)
    if flags & os.O_TRUNC:
        os.ftruncate(descriptor, 0)
    elif flags & os.O_APPEND:  # A child process that inherits the handle does not know the flag.
        os.lseek(descriptor, 0, os.SEEK_END)
    return descriptor


def create_folder(path: str) -> None:
    """Create a folder for this user alone. New files and folders in it inherit its access list."""
    with _naming(path):
        call("CreateDirectoryW", path, byref(_private("OICI")))


@contextmanager
def _naming(path: str) -> Generator[None]:
    try:
        yield
    except OSError as error:
        error.filename = path
        raise


def _locked_byte() -> object:
    """Windows refuses to read locked bytes, so a lock covers one byte far beyond the end of the file."""
    return byref(_Overlapped(offset=1 << 62))


def lock(descriptor: int, *, shared: bool, wait: bool) -> bool:
    """See `_file_operations.lock`."""
    flags = (0 if shared else _EXCLUSIVE_LOCK) | (0 if wait else _FAIL_IMMEDIATELY)
    try:
        call("LockFileEx", handle_of(descriptor), flags, 0, 1, 0, _locked_byte())
    except OSError as error:
        if getattr(error, "winerror", 0) != _LOCK_VIOLATION:
            raise
        return False
    return True


def unlock(descriptor: int) -> None:
    """Release the descriptor's lock, if it has one."""
    with suppress(OSError):
        call("UnlockFileEx", handle_of(descriptor), 0, 1, 0, _locked_byte())


def _sid_text(address: object) -> str:
    text = c_wchar_p()
    call("advapi32.ConvertSidToStringSidW", address, byref(text))
    sid = text.value or ""
    call("LocalFree", text, check=False)
    return sid


@cache
def user_sid() -> str:
    """Return the security identifier (SID) of this process's user."""
    token, user = c_void_p(), (c_void_p * 32)()
    call("advapi32.OpenProcessToken", _CURRENT_PROCESS, _TOKEN_QUERY, byref(token))
    try:
        call("advapi32.GetTokenInformation", token, _TOKEN_USER, user, ctypes.sizeof(user), byref(c_uint32()))
    finally:
        call("CloseHandle", token)
    return _sid_text(user[0])


@cache
def _private(inheritance: str) -> _SecurityAttributes:
    """Return an access list that inherits no entries (P), and allows (A) full access (FA) to this user."""
    text, descriptor = f"O:{user_sid()}D:P(A;{inheritance};FA;;;{user_sid()})", c_void_p()
    call("advapi32.ConvertStringSecurityDescriptorToSecurityDescriptorW", text, 1, byref(descriptor), None)
    return _SecurityAttributes(ctypes.sizeof(_SecurityAttributes), descriptor, False)


def read_security(file: str | int) -> tuple[str, list[tuple[str, int]]]:
    """Return the owner of a path or a descriptor, and the SID and rights of each entry that allows access."""
    owner, entries, entry, descriptor = c_void_p(), c_void_p(), c_void_p(), c_void_p()
    name, target = ("GetSecurityInfo", handle_of(file)) if isinstance(file, int) else ("GetNamedSecurityInfoW", file)
    results = byref(owner), None, byref(entries), None, byref(descriptor)
    if code := call(f"advapi32.{name}", target, _FILE_OBJECT, _OWNER_AND_DACL, *results, check=False):
        raise _ctypes.WinError(code)
    try:
        allowed, index = [] if entries else [(_PUBLIC_GROUPS[0], _GENERIC_ALL)], 0  # FAT has no access lists.
        while entries and call("advapi32.GetAce", entries, index, byref(entry), check=False):
            found, index = _AccessEntry.from_address(entry.value or 0), index + 1
            if found.type == _ACCESS_ALLOWED:
                allowed.append((_sid_text(byref(found, ctypes.sizeof(found))), found.rights))
        return _sid_text(owner) if owner else "", allowed
    finally:
        call("LocalFree", descriptor, check=False)


def is_own(path: str) -> bool:
    """Whether a file belongs to this user, or to the administrators, who own what an elevated program creates."""
    return read_security(path)[0] in (user_sid(), _ADMINISTRATORS)


def permissions(file: str | int) -> int:
    """Translate an access list into Unix permissions, where "others" are the groups that contain all users."""
    mode = 0o600
    for sid, rights in read_security(file)[1]:
        if sid in _PUBLIC_GROUPS:
            if rights & (_GENERIC_ALL | _GENERIC_READ | _READ_DATA):
                mode |= 0o004
            if rights & (_GENERIC_ALL | _GENERIC_WRITE | _WRITE_DATA | _APPEND_DATA | _WRITE_DAC | _WRITE_OWNER):
                mode |= 0o002
    return mode


def restrict_command(path: str) -> str:
    """Return the command that removes the access of the groups that `permissions` checks."""
    rights = "(OI)(CI)F" if os.path.isdir(path) else "F"
    groups = " ".join(f"*{sid}" for sid in _PUBLIC_GROUPS)
    return f'icacls "{path}" /inheritance:r /grant:r "*{user_sid()}:{rights}" /remove:g {groups}'
