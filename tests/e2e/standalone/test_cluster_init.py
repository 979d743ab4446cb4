"""The folder that `holdfast cluster init` writes. Its hosts do not exist, and without --ssh it waits for none."""

import shutil
import stat
import tomllib

import pytest
from cryptography import x509
from server import run_holdfast

HOSTS = ["a.invalid", "b.invalid", "2001:db8::3"]
STORE = ["--store", "s3://books/main"]
#: Later commands ask etcd first. These hosts can't be found, and are soon given up.
OFFLINE = ["a.invalid", "b.invalid", "c.invalid", *STORE, "--set", "etcd.operation_timeout=2s"]
SECRET = "a-secret-key-of-the-bucket"


def cluster(folder, *words, code=0):
    done = run_holdfast("cluster", *map(str, words), "--dir", str(folder))
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def contents(folder):
    return {str(file.relative_to(folder)): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def settings(node):
    return tomllib.loads((node / "holdfast.toml").read_text())


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "cluster"


def test_each_machine_gets_secure_settings_and_its_own_certificates(folder):
    output = cluster(folder, "init", *HOSTS, *STORE, "--public-host", "db.invalid", "--set", "channels=9")
    for number, host in enumerate(HOSTS, 1):
        node = folder / f"node-{number}"
        assert f"copy {node} to {host}" in output
        assert {"install", "holdfast-cluster.conf", "holdfast-etcd.service"} <= contents(node).keys()
        own = settings(node)
        assert (own["node"], own["zone"], own["channels"]) == (node.name, f"zone-{number}", 9)
        assert own["store"]["s3"] == {"bucket": "books", "prefix": "main"}
        assert own["auth"]["enabled"]
        assert own["encryption"]["key_file"]
        etcd = (node / "etcd.env").read_text()
        assert {"ETCD_CLIENT_CERT_AUTH=true", "ETCD_PEER_CLIENT_CERT_AUTH=true"} <= set(etcd.split())
        assert "http://" not in etcd + str(own)
        for name, authority, hosts in [("server", "ca", {host, "db.invalid"}), ("peer", "peer-ca", {host})]:
            certificate = x509.load_pem_x509_certificate((node / f"{name}.pem").read_bytes())
            certificate.verify_directly_issued_by(
                x509.load_pem_x509_certificate((folder / f"{authority}.pem").read_bytes())
            )
            names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            assert {str(name.value) for name in names} & {*HOSTS, "db.invalid"} == hosts
        moved = folder / "moved.toml"
        moved.write_text((node / "holdfast.toml").read_text().replace("/etc/holdfast/cluster", str(node)))
        checked = run_holdfast("config", "check", "--config", str(moved))
        assert checked.returncode == 0, checked.stderr
    assert settings(folder / "node-3")["rpc_advertised"] == "[2001:db8::3]:19531"


def test_each_machine_gets_the_authority_of_the_bucket(folder, tmp_path):
    assert run_holdfast("cluster", "init", *HOSTS, *STORE, "--dir", str(tmp_path / "other")).returncode == 0
    authority = tmp_path / "other" / "ca.pem"
    refused = cluster(folder, "init", *HOSTS, *STORE, "--set", "store.s3.ca_file=misspelled.pem", code=1)
    assert "--set store.s3.ca_file: cannot read misspelled.pem" in refused
    elsewhere = "encryption.vault.ca_file=/only/on/the/machines.pem"
    cluster(folder, "init", *HOSTS, *STORE, "--set", f"store.s3.ca_file={authority}", "--set", elsewhere)
    for number in (1, 2, 3):
        node = folder / f"node-{number}"
        installed = settings(node)["store"]["s3"]["ca_file"]
        assert contents(node).get(installed.removeprefix("/etc/holdfast/cluster/")) == authority.read_bytes()
        assert settings(node)["encryption"]["vault"]["ca_file"] == "/only/on/the/machines.pem"


def test_secrets_are_random_and_only_in_private_files(folder, tmp_path):
    credentials = tmp_path / "credentials"
    credentials.write_text(f"[default]\naws_access_key_id = id\naws_secret_access_key = {SECRET}\n")
    output = cluster(folder, "init", *HOSTS, *STORE, "--credentials-file", credentials)
    files = contents(folder)
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    for name in files:
        assert name.endswith(".pem") or stat.S_IMODE((folder / name).stat().st_mode) == 0o600, name

    def holders(secret):
        assert secret not in output.encode()
        return {name for name, content in files.items() if secret in content}

    def everywhere(name):
        return {f"{place}/{name}" for place in ("shared", "node-1", "node-2", "node-3")}

    assert holders(files["shared/root-password"]) == {"root.token", *everywhere("root-password")}
    assert holders(files["shared/root.key"]) == everywhere("root.key")
    assert holders(SECRET.encode()) == everywhere("store-credentials")
    for name in ("ca.key", "peer-ca.key", "node-1/server.key", "node-1/peer.key"):
        assert holders(files[name]) == {name}
    cluster(tmp_path / "other", "init", *HOSTS, *STORE)
    for name in ("root.token", "shared/root.key", "ca.key", "peer-ca.key"):
        assert (tmp_path / "other" / name).read_bytes() != files[name]


def test_a_zone_has_one_member_of_etcd(folder):
    cluster(folder, "init", *HOSTS, "d.invalid", *STORE, "--zones", "a,a,b,c")
    assert {file.parent.name for file in folder.glob("*/etcd.env")} == {"node-1", "node-3", "node-4"}
    assert len(settings(folder / "node-2")["etcd"]["endpoints"]) == 3


def test_renewing_changes_only_the_certificates_of_the_machines(folder):
    cluster(folder, "init", *OFFLINE)
    before = contents(folder)
    cluster(folder, "renew")
    changed = {name for name, content in contents(folder).items() if content != before.get(name)}
    assert changed == {
        f"node-{n}/{name}" for n in "123" for name in ("server.pem", "server.key", "peer.pem", "peer.key")
    }


def test_a_refused_command_changes_no_file(folder):
    assert "set --dir" in cluster(folder, "renew", code=1)
    cluster(folder, "init", *OFFLINE)
    before = contents(folder)
    assert "exists" in cluster(folder, "init", *HOSTS, *STORE, code=1)
    assert "fewer than three zones" in cluster(folder, "remove", "node-1", code=1)
    assert "there is no machine" in cluster(folder, "replace", "node-7", "d.invalid", code=1)
    assert "already" in cluster(folder, "add", HOSTS[0], code=1)
    advice = "holdfast cluster recover node-1=NEW_HOST node-2=NEW_HOST node-3=NEW_HOST"
    assert advice in cluster(folder, "replace", "node-3", "d.invalid", code=1)
    assert "named twice" in cluster(folder, "recover", "node-2=d.invalid", "b.invalid=e.invalid", code=1)
    assert "a successor" in cluster(folder, "recover", "node-2=d.invalid", "node-3", code=1)
    losses = ["node-2=d.invalid", "node-3=e.invalid"]
    assert "add --yes" in cluster(folder, "recover", *losses, code=1)
    plan = cluster(folder, "recover", *losses, "--dry-run")
    assert "run on node-1 (a.invalid), node-4 (d.invalid), node-5 (e.invalid)" in plan
    assert "may be lost" in plan
    assert contents(folder) == before


def test_a_given_root_key_is_used(folder, tmp_path):
    (key := tmp_path / "old.key").write_bytes(bytes(range(32)))
    cluster(folder, "init", *OFFLINE, "--root-key", key)
    assert (folder / "node-2/root.key").read_bytes() == key.read_bytes()


def test_only_a_change_of_the_folder_raises_its_revision(folder):
    def revision():
        return tomllib.loads((folder / "node-1/cluster.toml").read_text())["revision"]

    cluster(folder, "init", *OFFLINE)
    cluster(folder, "renew")
    assert revision() == 1
    (folder / "shared/another.key").write_text("key")
    cluster(folder, "renew")
    assert revision() == 2


def test_a_folder_is_rebuilt_from_the_files_of_a_machine(folder, tmp_path):
    cluster(folder, "init", *OFFLINE, "--public-host", "db.invalid")
    before = contents(folder)
    machine = shutil.copytree(folder / "node-2", tmp_path / "machine")
    assert "no machine has" not in cluster(folder, "fetch", "--from", machine)
    assert contents(tmp_path / "cluster.old-1") == before
    cluster(folder, "renew")

    shutil.rmtree(folder)
    assert "no machine has peer-ca.key" in cluster(folder, "fetch", "--from", machine)
    after = contents(folder)
    for name in ("cluster.toml", "root.token", "ca.pem", "shared/root.key", "node-3/etcd.env"):
        assert after[name] == before[name], name
    assert settings(folder / "node-3") == tomllib.loads(before["node-3/holdfast.toml"].decode())
    assert "renew --new-authority" in cluster(folder, "renew", code=1)

    cluster(tmp_path / "other", "init", *OFFLINE)
    assert "another cluster" in cluster(tmp_path / "other", "fetch", "--from", machine, code=1)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ([*HOSTS[:2], *STORE], "three hosts in three zones"),
        ([*HOSTS, HOSTS[0], *STORE], "already"),
        ([*HOSTS, "127.0.0.1", *STORE], "not a host"),
        ([*HOSTS, "d.invalid:22", *STORE], "not a host"),
        ([*HOSTS, "admin@d.invalid", *STORE], "not a host"),
        ([*HOSTS, *STORE, "--zones", "a,b"], "one zone for each"),
        ([*HOSTS, *STORE, "--zones", "a,b,a"], "three zones"),
        ([*HOSTS, *STORE, "--zones", "a,b,c d"], "not a name"),
        ([*HOSTS, "--store", "books"], "--store takes"),
        ([*HOSTS, "--store", "s3://"], "bucket"),
        ([*HOSTS, *STORE, "--credentials-file", "no-such-file"], "cannot read no-such-file"),
        ([*HOSTS, *STORE, "--set", "channels"], "KEY=VALUE"),
        ([*HOSTS, *STORE, "--set", "chanels=3"], "chanels"),
        ([*HOSTS, *STORE, "--set", "node=a"], "sets node for each machine"),
    ],
)
def test_bad_input_leaves_nothing_behind(folder, words, reason):
    assert reason in cluster(folder, "init", *words, code=1)
    assert not list(folder.parent.iterdir())
