"""Adds the server's binary and the licence to the wheel, and names the platforms that it runs on."""

from __future__ import annotations

import os
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class BinaryHook(BuildHookInterface[Any]):
    """Reads the binary's path and the platform from the environment."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Called by hatchling before it writes the wheel."""
        binary = os.environ["HOLDFAST_PACKAGE_BINARY"]
        build_data["force_include"][binary] = "holdfast/bin/holdfast"
        build_data["extra_metadata"][os.path.join(self.root, "../../LICENSE")] = "LICENSE"
        build_data["pure_python"] = False
        # The package has no compiled Python module, so one wheel serves every version of Python.
        build_data["tag"] = f"py3-none-{os.environ['HOLDFAST_PACKAGE_PLATFORM']}"
