"""Builds the manual as a book with search, in target/book. Needs mdbook, which conda-forge and crates.io have.

Pages link to files all over the project, and mdBook reads a single folder. So this copies the pages and what
they link to, and keeps their paths.
"""

import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from links import LINK, PROJECT, SUMMARY, check, links

BOOK = PROJECT / "target/book"


def stage(source: Path) -> None:
    def copy(file: Path) -> Path:
        to = source / file.relative_to(PROJECT)
        to.parent.mkdir(parents=True, exist_ok=True)
        return shutil.copyfile(file, to)

    def from_project(link: re.Match[str]) -> str:
        return f"[{link[1]}]({(SUMMARY.parent / link[2]).resolve().relative_to(PROJECT)})"

    chapters = {page for page, _ in links(SUMMARY)}
    for page in chapters:

        def in_book(link: re.Match[str]) -> str:
            target = (page.parent / link[2]).resolve() if link[2] else page
            if target.is_dir() or (target.suffix == ".md" and target not in chapters):
                return link[1]
            if target.is_file() and target not in chapters:
                copy(target)
            return link[0]

        copy(page).write_text(LINK.sub(in_book, page.read_text()))
    (source / "SUMMARY.md").write_text(LINK.sub(from_project, SUMMARY.read_text()))


def main() -> None:
    if not shutil.which("mdbook"):
        raise SystemExit("mdbook is not installed: run `cargo install mdbook`, or install it from conda-forge")
    check()
    with tempfile.TemporaryDirectory() as folder:
        for name in ("book.toml", "book.css"):
            shutil.copy(Path(__file__).with_name(name), folder)
        stage(Path(folder, "src"))
        subprocess.run(["mdbook", "build", folder, "--dest-dir", BOOK], check=True)
    # mdBook's own index is a copy of the first page, whose links would lead nowhere from this folder.
    (BOOK / "index.html").write_text('<!doctype html><meta http-equiv="refresh" content="0; url=docs/README.html">\n')
    print(BOOK / "index.html")


if __name__ == "__main__":
    main()
