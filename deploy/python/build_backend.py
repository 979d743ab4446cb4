"""Builds the wheel with hatchling for `scripts/package`, and refuses everybody else with the remedy."""

import importlib
import os
import sys

if "HOLDFAST_PACKAGE_BINARY" not in os.environ:
    sys.exit(
        "pip cannot build Holdfast from its sources, because the package contains the compiled server. "
        "In a checkout, run `scripts/package wheel`, then `pip install dist/holdfast-*.whl`."
    )


def __getattr__(name: str) -> object:
    """The hooks of a build backend are those of hatchling."""
    return getattr(importlib.import_module("hatchling.build"), name)
