"""Writes tables and plots into the manual.

A page has `<!-- measured: NAME -->` before each block of `tables.py`, and `<!-- end -->` after it. All other text stays.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import plot
from run import Run
from tables import BLOCKS

PAGES = ("README.md", "docs/reference/performance.md")
MARKED = re.compile(r"^(<!-- measured: (\w+) -->\n).*?^(<!-- end -->)$", re.DOTALL | re.MULTILINE)


def write(run: Run, project: Path) -> list[Path]:
    """Returns the files that were written."""
    # All texts are made first, so that a missing figure leaves no page half written.
    texts = {project / page: filled((project / page).read_text(), run) for page in PAGES}
    servers, recall = (project / "docs/reference" / name for name in ("servers.svg", "recall.svg"))
    plot.servers(run.figures("engines"), servers)
    shutil.copyfile(run.results_folder("recall") / "recall.svg", recall)
    for path, text in texts.items():
        path.write_text(text)
    return [*texts, servers, recall]


def filled(page: str, run: Run) -> str:
    """The text of a page with the figures of this run."""
    return MARKED.sub(lambda found: f"{found[1]}\n{BLOCKS[found[2]](run)}\n\n{found[3]}", page)
