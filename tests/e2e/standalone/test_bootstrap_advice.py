"""A bootstrap that is refused names the way to the newest data."""

import re

import pytest
from disaster import Site
from server import run_holdfast

pytestmark = [pytest.mark.process, pytest.mark.timeout(120)]


def advised_source(source, *words) -> str:
    """The source that a refused bootstrap names instead."""
    refused = run_holdfast("bootstrap", "--from", str(source), *map(str, words))
    assert refused.returncode == 1, refused
    advice = re.search(r"with --from[ =](\S+)\. ", refused.stderr)
    assert advice, refused
    return advice[1]


def test_a_location_leads_to_its_newest_backup(start_server, tmp_path):
    site = Site(start_server, tmp_path)
    site.create()
    site.back_up("monday")
    newest = site.back_up("friday")
    assert advised_source(site.folder, "--data-dir", tmp_path / "new") == str(newest)


def test_a_store_that_has_survived_is_named_before_it_is_given_up(start_server, tmp_path):
    site = Site(start_server, tmp_path, settings=f'[store]\npath = "{tmp_path / "store"}"\n')
    site.create()
    backup = site.back_up("monday")
    site.server.stop()
    words = ("--config", str(site.config), "--data-dir", str(tmp_path / "new"))
    done = run_holdfast("bootstrap", "--from", advised_source(backup, *words), *words, "--assume-dead")
    assert done.returncode == 0, done


@pytest.mark.parametrize("words", [(), ("--dry-run",)])
def test_a_backup_without_a_data_directory_is_refused_with_both_remedies(tmp_path, words):
    backup = str(tmp_path / "backups" / "monday")
    config = tmp_path / "node.toml"
    config.write_text(f'[store]\npath = "{tmp_path / "store"}"\n')
    for settings, cause in [((), "--data-dir is missing"), (("--config", str(config)), "is not the object store")]:
        refused = run_holdfast("bootstrap", "--from", backup, *settings, *words)
        assert refused.returncode == 1, refused
        assert cause in refused.stderr
        assert "add --data-dir NEW_DIR" in refused.stderr
        assert f"holdfast restore cluster --from {backup}" in refused.stderr
