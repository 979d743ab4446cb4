"""The manuals of Debian packages keep their main text and lose their furniture. Another extractor is the judge."""

import json
import re
import shutil
import subprocess
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

import pytest
from environments import FOLDER, environment, run
from server import PROJECT
from shell import Shell
from shell import shell as shell

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]

#: Each package with the place of its pages, below /usr/share. No two have the same generator.
MANUALS = {
    "python-django-doc": "doc/python-django-doc/html/**/*.html",  # Sphinx
    "git-doc": "doc/git-doc/*.html",  # AsciiDoc
    "debian-reference-en": "debian-reference/*.en.html",  # DocBook
    "mkdocs-doc": "doc/mkdocs/html/**/*.html",  # MkDocs
    "r-doc-html": "R/doc/manual/*.html",  # Texinfo
    "apache2-doc": "doc/apache2-doc/manual/en/**/*.html",  # its own XSLT
    "sqlite3-doc": "doc/sqlite3/*.html",  # its own scripts
}
#: About this many pages of a manual are taken, at even distances.
PAGES = 40
FURNITURE_MAX = 0.02


@dataclass
class Verdict:
    words: int
    #: The words of the main text that no passage of their page has, with page and paragraph.
    lost: list[tuple[str, set[str], str]]
    passages: int
    #: The passages of which the extractor has less than half of the words.
    furniture: list[tuple[str, str]]


def words(text: str) -> list[str]:
    return re.findall(r"[^\W_]+", text.lower())


def copy_pages(package: str, to: Path) -> None:
    unpacked = PROJECT / "target" / "manuals" / package
    if not (unpacked / "usr").exists():
        if not shutil.which("apt-get"):
            pytest.skip("needs Debian's packages")
        unpacked.mkdir(parents=True, exist_ok=True)
        subprocess.run(["apt-get", "download", "-qq", package], cwd=unpacked, check=True)
        subprocess.run(["dpkg-deb", "--extract", *unpacked.glob("*.deb"), unpacked], check=True)
    pages = sorted(page for page in (unpacked / "usr/share").glob(MANUALS[package]) if not page.is_symlink())
    to.mkdir()
    for number, page in enumerate(pages[:: max(1, len(pages) // PAGES)]):
        shutil.copy(page, to / f"{number}-{page.name}")


def passages_by_page(shell: Shell, folder: Path, reading: int) -> dict[str, list[str]]:
    shell("import", folder, "--reading", reading)
    passages = defaultdict(list)
    for row in shell("query", folder.name, "--limit", 16_384):
        passages[Path(row["path"]).name].append(row["text"])
    return passages


def judge(shell: Shell, package: str, folder: Path, reading: int) -> Verdict:
    copy_pages(package, folder)
    found = folder.with_suffix(".json")
    run([environment("extractors.txt"), FOLDER / "main_text.py", folder, found], folder.parent)
    passages = passages_by_page(shell, folder, reading)
    verdict = Verdict(0, [], sum(map(len, passages.values())), [])
    for page, oracle in json.loads(found.read_text()).items():
        stored = set(words(" ".join(passages[page])))
        for paragraph in oracle["main"]:
            verdict.words += len(words(paragraph))
            if lost := set(words(paragraph)) - stored:
                verdict.lost.append((page, lost, paragraph[:100]))
        extracted = set(words(oracle["extracted"]))
        for passage in passages[page]:
            # The first line has the title and the headings, which would make any passage look like content.
            own = words(passage.split("\n", 1)[-1])
            if 2 * sum(word in extracted for word in own) < len(own):
                verdict.furniture.append((page, passage[:200]))
    print(
        f"{package}, reading {reading}: {len(verdict.lost)} paragraphs lose some of {verdict.words} words;"
        f" {len(verdict.furniture)} of {verdict.passages} passages are furniture"
    )
    return verdict


@pytest.mark.parametrize("package", MANUALS)
def test_a_manual_keeps_its_words_and_loses_its_furniture(
    shell: Shell, package: str, tmp_path: Path, name: str
) -> None:
    verdict = judge(shell, package, tmp_path / name, reading=2)
    assert verdict.words > 10_000
    assert verdict.lost == []
    assert len(verdict.furniture) <= FURNITURE_MAX * verdict.passages, verdict.furniture


def test_the_judge_notices_the_furniture_of_the_first_reading(shell: Shell, tmp_path: Path, name: str) -> None:
    verdict = judge(shell, "sqlite3-doc", tmp_path / name, reading=1)
    assert len(verdict.furniture) > FURNITURE_MAX * verdict.passages
