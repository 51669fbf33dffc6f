"""Recognizes the data directories of Agent Drive, which hold keys. Keep it in step with internal/datadir."""

import os
from pathlib import Path

_SIGNATURES = (
    ("mounter", "mounts", "run", "logs"),
    ("cluster.key", "cluster.json", "metaserver-1"),
    ("cluster.key", "identity.json"),
)


def is_data_dir(directory: Path) -> bool:
    return any(all(os.path.lexists(directory / name) for name in names) for names in _SIGNATURES)


def in_data_dir(directory: Path) -> bool:
    real = directory.resolve()
    return any(map(is_data_dir, (real, *real.parents)))
