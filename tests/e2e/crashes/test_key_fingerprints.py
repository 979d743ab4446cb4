"""A lost server's successor has root keys of the same names, but not the same keys."""

import hashlib
import shutil

import pytest
from backups import Operator
from encrypted_shop import KEY_FILE, ROWS, create_shop, keys, shop, status, wait_for_rows
from key_services import KeyFolder
from rest_rows import create, put, rows
from server import run_holdfast

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def fingerprint(file) -> str:
    return hashlib.sha256(b"holdfast root key" + file.read_bytes()).hexdigest()[:16]


def key_folder(folder) -> KeyFolder:
    """The keys `file/shop` and `file/default`."""
    folder.mkdir()
    made = KeyFolder(folder)
    made.default = made.add("default").rename(folder / "root.key")
    made.env[KEY_FILE] = str(made.default)
    return made


def test_a_successor_finds_the_keys_of_a_backup_by_their_fingerprints(start_server, tmp_path):
    old, new = key_folder(tmp_path / "old-keys"), key_folder(tmp_path / "new-keys")
    lost = start_server(name="lost", env=old.env)
    create(lost)
    put(lost, range(3), "lost")
    create_shop(lost, "file/shop")
    Operator(lost, tmp_path / "backups").create("last")
    lost.kill9()

    operator = Operator(server := start_server(env=new.env), tmp_path / "backups")
    with pytest.raises(RuntimeError) as refusal:
        operator.restore("cluster", "last")
    for part in ("wrong key", "encryption.key_dir", *map(fingerprint, (old.default, new.default, old.path, new.path))):
        assert part in str(refusal.value)

    shutil.copy(old.default, new.folder / "from the safe.bin")
    shutil.copy(old.path, new.folder / "old-shop")
    operator.run("backup", "verify", str(operator.folder / "last"), "--restore")
    operator.restore("cluster", "last")
    assert status(server, "default")["fingerprints"] == [fingerprint(new.default)]
    assert (status(server)["root_keys"], status(server)["fingerprints"]) == (["file/old-shop"], [fingerprint(old.path)])
    # The server looks only into the locations that it has made backups in.
    operator.create("next")
    listed = {(it["root_key"], it["fingerprint"]): it["files"] for it in keys(server, "status")["root_keys"]}
    assert listed["file/default", fingerprint(new.default)] == ["file/default"]
    assert listed["file/default", fingerprint(old.default)] == ["file/from the safe.bin"]
    assert fingerprint(old.default) in operator.run("encryption", "status")

    bootstrap = ("bootstrap", "--from", str(operator.folder / "last"), "--data-dir", str(tmp_path / "twin"))
    done = run_holdfast(*bootstrap, env=new.env, timeout=120)
    assert done.returncode == 0, done.stderr
    assert status(start_server(name="twin", env=new.env))["fingerprints"] == [fingerprint(old.path)]

    (new.folder / "from the safe.bin").unlink()
    assert sorted(rows(server.restart())) == [0, 1, 2]
    with shop(server) as client:
        wait_for_rows(client, "books", ROWS)
