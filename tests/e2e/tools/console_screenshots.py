"""Takes the manual's screenshots of the console: `tests/e2e/run tools/console_screenshots.py`.

They look best with the font Inter installed.
"""

import base64
import tempfile
from pathlib import Path

from browser import button, confirm, enter, field, link, new_page, run_chromium
from playwright.sync_api import expect
from server import PROJECT, Server

GUIDES = PROJECT / "docs/guides"
WIDTH, HEIGHT, MENU = 1200, 860, 216
FAQ = b"""id,answer,zip,updated
1,Reset your password on the login page,01067,2026-03-01T09:30:00Z
2,Orders ship within two days,20095,
"""


def save(page, name, *pictures):
    """Puts pictures side by side."""
    sheet = page.context.new_page()
    images = "".join(f'<img src="data:image/png;base64,{base64.b64encode(it).decode()}">' for it in pictures)
    sheet.set_content(f'<body style="display: flex; margin: 0">{images}')
    sheet.screenshot(path=GUIDES / name, full_page=True)
    sheet.close()


def shoot(page, scheme):
    """The light picture of a pair has the menu, and the dark one does not."""
    page.emulate_media(color_scheme=scheme)
    expect(page.locator(".skeleton, [aria-busy], .toast")).to_have_count(0)
    left = MENU if scheme == "dark" else 0
    return page.screenshot(clip={"x": left, "y": 0, "width": WIDTH - left, "height": HEIGHT})


def tour(page):
    field(page, "Files").set_input_files({"name": "faq.csv", "mimeType": "text/csv", "buffer": FAQ})
    field(page, "Search answer by keywords").check()
    expect(page.get_by_role("cell", name="answer_bm25", exact=True)).to_be_visible()
    schema = shoot(page, "light")
    button(page, "Create a sample").click()
    confirm(page, "Create")
    link(page, "Map").click()
    expect(page.get_by_role("application")).to_be_visible()
    save(page, "console.png", schema, shoot(page, "dark"))

    link(page, "Rows").click()
    expect(button(page, "Row 1")).to_be_visible()
    enter(page, "Filter", "id > 500")
    button(page, "Delete rows").click()
    confirm(page, "Delete", "sample_books")
    expect(page.locator(".toast")).to_have_count(0)
    link(page.get_by_role("main"), "Timeline").click()
    button(page, "Just before: 100 keys deleted").click()
    expect(page.get_by_text("600 rows then, 500 rows now")).to_be_visible()
    timeline = shoot(page, "light")
    link(page, "Requests").click()
    for step in range(3):
        field(page, "Tutorial").get_by_role("button").nth(step).click()
        button(page, "Send").click()
        expect(field(page, "Answer")).to_contain_text("OK")
    save(page, "console-timeline.png", timeline, shoot(page, "dark"))


def main():
    with tempfile.TemporaryDirectory() as folder, run_chromium() as chromium:
        server = Server(Path(folder, "data"), Path(folder, "log")).start(120)
        try:
            page = new_page(chromium, viewport={"width": WIDTH, "height": HEIGHT})
            page.goto(f"{server.http}/ui/#/import")
            tour(page)
        finally:
            server.kill9()


if __name__ == "__main__":
    main()
