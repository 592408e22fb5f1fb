"""Who else has access to a file, by its owner and its access control list (ACL).

The system and the administrators can take any file, as root can. They don't count as other users, as in OpenSSH.
"""

from __future__ import annotations

import functools
import msvcrt
import os
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import ntsecuritycon as rights
import pywintypes
import win32api
import win32security

from barrel_p2p.support.platform.exposure import Exposure
from barrel_p2p.support.platform.shell import quoted
from barrel_p2p.support.platform.windows.errors import as_os_error

assert sys.platform == "win32"

# Well-known security identifiers (SIDs)
_EVERYONE: Final = "S-1-1-0"
_OWNER_RIGHTS: Final = "S-1-3-4"  # stands for the owner of the file
_SYSTEM: Final = "S-1-5-18"
_ADMINISTRATORS: Final = "S-1-5-32-544"

_WRITE: Final = (
    rights.FILE_WRITE_DATA
    | rights.FILE_APPEND_DATA
    | rights.FILE_DELETE_CHILD
    | rights.DELETE
    | rights.WRITE_DAC
    | rights.WRITE_OWNER
)


def private_attributes(*, is_directory: bool) -> Any:
    """The attributes of a new file that only this user can open. It inherits nothing from its directory."""
    inheritance = "OICI" if is_directory else ""  # for the files that SQLite creates
    attributes = win32security.SECURITY_ATTRIBUTES()
    attributes.bInheritHandle = False
    attributes.SECURITY_DESCRIPTOR = win32security.ConvertStringSecurityDescriptorToSecurityDescriptor(
        f"O:{_user()}D:P(A;{inheritance};FA;;;{_user()})", win32security.SDDL_REVISION_1
    )
    return attributes


def other_owner(file: Path | int) -> str | None:
    """The files that an elevated program creates belong to the administrators, so those count as this user's."""
    owner = _owner(_security(file))
    return None if _is_trusted(owner) else _name(owner)


def foreign_owner(status: os.stat_result) -> str | None:
    """The status has no owner here. By default, only administrators can create a symbolic link."""
    return None


def home_owner(path: Path) -> str | None:
    """A program that runs as another account gets the variables of that account."""
    return None


def own_home() -> Path | None:
    return None


def own_temporary(name: str) -> Path:
    """Each account has its own temporary directory."""
    return Path(tempfile.gettempdir()) / name


def untrusted_owner(path: Path) -> Exposure | None:
    owner = other_owner(path)
    if owner is None:
        return None
    command = f"icacls {quoted(path)} /setowner *{_user()}"
    return Exposure(owner, f"let an administrator run {command} (the drive needs NTFS)")


def writable_by_others(directory: Path) -> Exposure | None:
    return _exposure(directory, _WRITE, "(OI)(CI)F")


def open_to_others(path: Path) -> Exposure | None:
    return _exposure(path, _WRITE | rights.FILE_READ_DATA, "F")


def others_can_lock(descriptor: int) -> bool:
    return bool(_others_with(rights.FILE_READ_DATA, descriptor))


def undo_mount(directory: Path) -> None:
    """Kubernetes changes no ACLs."""


def _exposure(path: Path, access: int, grant: str) -> Exposure | None:
    others = _others_with(access, path)
    if not others:
        return None
    removed = " ".join(f"*{sid}" for sid in others)
    return Exposure(
        f"ACL entry for {', '.join(map(_name, others))}",
        f'icacls {quoted(path)} /inheritance:r /grant:r "*{_user()}:{grant}" /remove:g {removed}',
    )


def _others_with(access: int, file: Path | int) -> list[str]:
    """The other users and groups to which an ACL grants any of these rights. Entries that deny are ignored."""
    security = _security(file)
    acl = security.GetSecurityDescriptorDacl()
    if acl is None:  # as on FAT
        return [_EVERYONE]
    granted = set()
    for index in range(acl.GetAceCount()):
        try:
            (kind, flags), mask, *_, trustee = acl.GetAce(index)
        except NotImplementedError:  # pywin32 can't read an entry with a condition, which might admit anybody
            return [_EVERYONE]
        if kind == rights.ACCESS_ALLOWED_ACE_TYPE and mask & access and not flags & rights.INHERIT_ONLY_ACE:
            sid = _text(trustee)
            granted.add(_owner(security) if sid == _OWNER_RIGHTS else sid)
    return sorted(sid for sid in granted if not _is_trusted(sid))


def _security(file: Path | int) -> Any:
    wanted = win32security.OWNER_SECURITY_INFORMATION | win32security.DACL_SECURITY_INFORMATION
    with as_os_error(file):
        if isinstance(file, int):
            return win32security.GetSecurityInfo(msvcrt.get_osfhandle(file), win32security.SE_FILE_OBJECT, wanted)
        # A link has an ACL of its own.
        return win32security.GetNamedSecurityInfo(str(file.resolve()), win32security.SE_FILE_OBJECT, wanted)


def _owner(security: Any) -> str:
    owner = security.GetSecurityDescriptorOwner()
    return _EVERYONE if owner is None else _text(owner)


def _is_trusted(sid: str) -> bool:
    return sid in (_user(), _default_owner(), _SYSTEM, _ADMINISTRATORS)


@functools.cache
def _user() -> str:
    return _text(_of_token(win32security.TokenUser)[0])


@functools.cache
def _default_owner() -> str:
    """The owner of the files that this process creates without attributes."""
    return _text(_of_token(win32security.TokenOwner))


def _of_token(what: int) -> Any:
    with closing(win32security.OpenProcessToken(win32api.GetCurrentProcess(), win32security.TOKEN_QUERY)) as token:
        return win32security.GetTokenInformation(token, what)


def _text(sid: Any) -> str:
    return str(win32security.ConvertSidToStringSid(sid))


def _name(sid: str) -> str:
    try:
        return str(win32security.LookupAccountSid(None, win32security.ConvertStringSidToSid(sid))[0])
    except pywintypes.error:  # an account that was deleted, or one of another machine
        return sid
