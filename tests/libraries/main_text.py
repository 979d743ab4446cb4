"""Finds the main text of a site's pages with Trafilatura: `main_text.py FOLDER OUTPUT.json`.

Trafilatura joins some words, and keeps some navigation. So its text is compared with the page's paragraphs, as
jusText divides them. One is main text if Trafilatura has it, unless it is made of links or other pages repeat it.
"""

import json
import re
import sys
from collections import Counter
from pathlib import Path

import justext
import trafilatura

#: jusText's own limit for the share of a paragraph's characters that are in links.
LINKS_MAX = 0.2


def letters(text: str) -> str:
    return re.sub(r"[\W_]+", "", text)


def main(folder: Path, output: Path) -> None:
    texts, paragraphs = {}, {}
    for page in sorted(folder.iterdir()):
        # Both libraries would read 2 to the power of 31 as 231.
        html = re.sub(rb"</?sup\b[^>]*>", b" ", page.read_bytes())
        texts[page.name] = trafilatura.extract(html, favor_recall=True) or ""
        paragraphs[page.name] = justext.justext(html, justext.get_stoplist("English"), default_encoding="utf-8")
    pages_with = Counter(text for found in paragraphs.values() for text in {it.text for it in found})
    pages = {}
    for name, text in texts.items():
        extracted = letters(text)
        unlinked = (it.text for it in paragraphs[name] if it.links_density() <= LINKS_MAX)
        main_text = [it for it in unlinked if pages_with[it] <= 2 and letters(it) in extracted]
        pages[name] = {"extracted": text, "main": main_text}
    output.write_text(json.dumps(pages))


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
