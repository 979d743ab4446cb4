"""Finds the server's binary."""

from __future__ import annotations

import os
from pathlib import Path

# Names another binary than that of the package.
VARIABLE = "HOLDFAST_BIN"


def path_of_binary() -> Path:
    """Return the path of the binary: that of the package, unless ``HOLDFAST_BIN`` names another."""
    given = os.environ.get(VARIABLE)
    return Path(given) if given else Path(__file__).parent / "bin" / "holdfast"


def environment() -> dict[str, str]:
    """Return the environment for the binary. Releases before 0.7.0 would take ``HOLDFAST_BIN`` for a setting."""
    return {name: value for name, value in os.environ.items() if name != VARIABLE}
