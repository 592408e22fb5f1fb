"""Disks as they are in production: full, or a volume of a pod in Kubernetes."""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def full_disk(size: int = 0) -> Iterator[None]:
    """No file of this OS process can grow past ``size``."""
    import resource  # Windows lacks it

    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def give_to_fs_group(volume: Path, group: int) -> None:
    """Give a volume to the ``fsGroup`` of a pod, as the kubelet does before each start."""
    for path in (volume, *volume.rglob("*")):
        os.chown(path, -1, group)
        path.chmod(path.stat().st_mode | (stat.S_ISGID | 0o770 if path.is_dir() else 0o660))
