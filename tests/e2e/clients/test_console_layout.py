"""The console is readable with real documents: on a desk and on a phone, in both themes, and for screen readers."""

import json

import pytest
from browser import button, enter, field, link, new_page, run_chromium
from playwright.sync_api import expect
from server import PROJECT, Server
from shell import Shell

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]

DESK = {"width": 1440, "height": 900}
PHONE = {"width": 390, "height": 844}
AXE = PROJECT / "tests/node/node_modules/axe-core/axe.min.js"
COLLECTION = "collection?db=default&name=manual"
#: Each page with a text that it shows once it has loaded.
PAGES = {
    "collections": "manual",
    f"{COLLECTION}&tab=rows": "Row",
    f"{COLLECTION}&tab=search": "Find the nearest rows",
    f"{COLLECTION}&tab=search&for=backup": "10 hits",
    f"{COLLECTION}&tab=schema": "Analyzer english",
    f"{COLLECTION}&tab=indexes": "BM25",
    f"{COLLECTION}&tab=partitions": "_default",
    "import": "Import",
    "requests": "Send",
    "nodes": "default.manual",
    "activity": "Latency of reads",
    "jobs": "Jobs",
    "protection": "For the tier",
    "timeline?db=default&name=manual": "manual",
    "backups": "No backups here",
    "regions": "This is the only site",
    "users": "root",
    "roles": "(every user)",
    "keys": "API keys",
}


@pytest.fixture(scope="module")
def chromium():
    with run_chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def console(tmp_path_factory):
    """The address of a console whose collection `manual` has the sections of the manual's operations."""
    folder = tmp_path_factory.mktemp("layout")
    rows = [
        {"id": f"operations/{page.name}#{number}", "path": page.name, "sha": f"{number:064x}", "text": text}
        for page in sorted(PROJECT.glob("docs/operations/*.md"))
        for number, text in enumerate(page.read_text().split("\n## "))
    ]
    (folder / "manual.jsonl").write_text("\n".join(map(json.dumps, rows)))
    server = Server(folder / "data", folder / "log").start(120)
    Shell(server)("import", folder / "manual.jsonl", "--text", "text", "--analyzer", "english")
    yield f"{server.http}/ui/#/"
    server.stop()


@pytest.mark.parametrize("screen", [DESK, PHONE], ids=["desk", "phone"])
def test_the_first_hit_is_in_sight_with_its_match_and_its_key(chromium, console, screen):
    page = new_page(chromium, viewport=screen)
    page.goto(f"{console}{COLLECTION}&tab=search")
    enter(page, "Search for", "quorum")
    first = field(page, "Hits").get_by_role("listitem").first
    for part in (first.locator("mark").first, first.get_by_role("button"), first.locator(".score")):
        expect(part).to_be_in_viewport(ratio=1)
    assert first.bounding_box()["height"] < screen["height"] / 2
    assert page.evaluate("document.documentElement.scrollWidth") <= screen["width"]
    page.context.close()


def test_a_search_and_a_command_can_be_passed_on(chromium, console):
    page = new_page(chromium, permissions=["clipboard-read", "clipboard-write"])
    page.goto(f"{console}{COLLECTION}&tab=search")
    field(page, "Filter").fill('path == "tls.md"')
    field(page, "Limit").fill("2")
    enter(page, "Search for", "certificate & key #1")
    keys = field(page, "Hits").get_by_role("button")
    expect(keys).to_have_count(2)
    other = new_page(chromium)
    other.goto(page.url)
    expect(field(other, "Hits").get_by_role("button")).to_have_text(keys.all_inner_texts())
    expect(field(other, "Search for")).to_have_value("certificate & key #1")
    other.context.close()

    link(field(page, "Pages"), "Protection").click()
    command = field(page, "Tier").locator("code").first.inner_text()
    button(field(page, "Tier"), f"Copy {command}").first.click()
    expect(page.get_by_text("Copied.")).to_be_visible()
    assert page.evaluate("navigator.clipboard.readText()") == command
    assert command.startswith("holdfast backup schedule add")
    page.context.close()


@pytest.mark.parametrize(("theme", "screen"), [("light", DESK), ("dark", PHONE)], ids=["light", "dark"])
def test_axe_finds_nothing(chromium, console, theme, screen):
    page = new_page(chromium, viewport=screen, color_scheme=theme)
    page.goto(console)
    page.evaluate(AXE.read_text())
    found = []
    for address, text in PAGES.items():
        page.goto(console + address)
        expect(page.get_by_role("main")).to_contain_text(text)
        expect(page.locator(".skeleton")).to_have_count(0)
        for violation in page.evaluate("axe.run({resultTypes: ['violations']})")["violations"]:
            found += [(address, violation["id"], node["html"][:100]) for node in violation["nodes"][:2]]
    page.context.close()
    assert not found, "\n".join(map(str, found))
