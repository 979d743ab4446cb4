"""Checks the links and anchors of all Markdown files, and that the book lists every page."""

import os
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
SUMMARY = PROJECT / "docs/SUMMARY.md"
#: Text, path and anchor of a link within the project.
LINK = re.compile(r"\[((?:[^\[\]]|\[[^\]]*\])*)\]\((?!\w+:)([^)#\s]*)(?:#([^)\s]*))?\)")
FENCED = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)


def pages() -> list[Path]:
    found = list(PROJECT.glob("*.md"))
    for top in ("configs", "deploy", "docs", "fuzz", "tests"):
        for folder, below, names in os.walk(PROJECT / top):
            below[:] = [it for it in below if it not in ("node_modules", "target") and not it.startswith(".")]
            found += [Path(folder, name) for name in names if name.endswith(".md")]
    return sorted(found)


def links(page: Path) -> Iterator[tuple[Path, str]]:
    for _, path, anchor in LINK.findall(FENCED.sub("", page.read_text())):
        yield (page.parent / path).resolve() if path else page, anchor


def anchors(page: Path) -> Iterator[str]:
    """The anchors that GitHub and mdBook give the headings."""
    seen: Counter[str] = Counter()
    for heading in re.findall(r"^#+ (.*)", FENCED.sub("", page.read_text()), re.MULTILINE):
        anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        yield f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor
        seen[anchor] += 1


def problems() -> Iterator[str]:
    listed = {SUMMARY} | {target for target, _ in links(SUMMARY)}
    for page in pages():
        name = page.relative_to(PROJECT)
        if page.is_relative_to(SUMMARY.parent) and page not in listed:
            yield f"{name}: docs/SUMMARY.md does not list it"
        for target, anchor in links(page):
            if not target.exists():
                yield f"{name}: there is no {os.path.relpath(target, PROJECT)}"
            elif anchor and anchor not in anchors(target):
                yield f"{name}: there is no {os.path.relpath(target, PROJECT)}#{anchor}"


def check() -> None:
    if found := list(problems()):
        raise SystemExit("\n".join(found))


if __name__ == "__main__":
    check()
