"""Imports folders and documents with the package's ``holdfast import``, which an upload can't replace.

Only a program on this machine can list a folder, read its ``.gitignore`` files, and tell where a file lies.
"""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from holdfast.binary import environment, path_of_binary
from holdfast.connection import Connection
from holdfast.errors import AdminError
from holdfast.upload import ImportOptions, outcome

# A file that ends with .txt is a table, unless the option `documents` is set.
DOCUMENT_ENDINGS = {".text", ".md", ".markdown", ".mdx", ".rst", ".html", ".htm", ".pdf", ".docx"}
# The flags that are not named like their options.
FLAGS = {
    "types": "type",
    "model_params": "model-param",
    "folder_name": "as",
    "include_paths": "include-path",
    "exclude_paths": "exclude-path",
}
# These would choose another login than that of the connection.
LOGIN_VARIABLES = {"HOLDFAST_TOKEN_FILE", "HOLDFAST_CA_FILE"}


class FileOptions(ImportOptions, total=False):
    """The options for files of this machine. ``folder_name`` is the flag ``--as``."""

    sync: bool
    yes: bool
    clear_missing: bool
    update_only: bool
    set: dict[str, Any]
    documents: bool
    passage_tokens: int
    reading: int
    encoding: str
    folder_name: str
    include_paths: str | list[str]
    exclude_paths: str | list[str]
    gitignore: bool


def needs_command(paths: Sequence[Path], options: Mapping[str, Any]) -> bool:
    """Whether an import is more than an upload of tables."""
    own = FileOptions.__optional_keys__ - ImportOptions.__optional_keys__
    return not own.isdisjoint(options) or any(
        path.is_dir() or path.suffix.lower() in DOCUMENT_ENDINGS for path in paths
    )


def run_import(
    connection: Connection,
    paths: Sequence[Path],
    database: str,
    collection: str | None,
    options: Mapping[str, Any],
    progress: Callable[[str, int, int | None], object] | None,
) -> Any:
    """Run the command, and return its report."""
    flags = [f"--collection={collection}"] if collection else []
    flags += [f"--default-database={database}", *_flags(options)]
    variables = {name: value for name, value in environment().items() if name not in LOGIN_VARIABLES}
    with tempfile.TemporaryDirectory() as private, tempfile.TemporaryFile("w+", errors="replace") as errors:
        command = [str(path_of_binary()), "import", "--json-lines", *connection.flags(Path(private)), *flags]
        command += ["--", *(os.path.join(os.curdir, path) if str(path) == "-" else str(path) for path in paths)]
        try:
            process = subprocess.Popen(
                command, env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors
            )
        except OSError as error:
            why = f"folders and documents need the program holdfast, which HOLDFAST_BIN can name: {error}"
            raise AdminError("unavailable", why) from error
        with process:
            assert process.stdout is not None
            try:
                report = outcome((json.loads(line) for line in process.stdout if line.endswith(b"\n")), progress)
            except BaseException:
                process.kill()
                raise
        if report is not None:
            return report
        errors.seek(0)
        # The command exits with 2 if it refuses its flags.
        code = "invalid_argument" if process.returncode == 2 else "outcome_unknown"
        raise AdminError(code, errors.read().strip() or "the import was interrupted: repeat it")


def _flags(options: Mapping[str, Any]) -> Iterator[str]:
    for name, value in options.items():
        if name not in FileOptions.__optional_keys__:
            raise AdminError("invalid_argument", f"an import has no option {name}")
        flag = "--" + FLAGS.get(name, name.replace("_", "-"))
        if name == "gitignore" and value is False:
            yield "--no-gitignore"
        elif value is None or isinstance(value, bool):
            yield from [flag] if value else []
        elif name == "set":
            yield from (f"{flag}={key}={json.dumps(item)}" for key, item in value.items())
        elif isinstance(value, Mapping):
            yield from (f"{flag}={key}={item}" for key, item in value.items())
        elif isinstance(value, (list, tuple)):
            # An empty pattern removes those that the collection remembers.
            yield from (f"{flag}={item}" for item in value or ([""] if name.endswith("_paths") else []))
        else:
            yield f"{flag}={value}"
