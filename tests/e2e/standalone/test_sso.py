"""Single sign-on: the tokens of an identity provider in SDKs, REST, commands and the console."""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import grpc
import pytest
from browser import button, enter, new_page, run_chromium
from identity import CLIENT_SECRET, MANY_GROUPS, ROOT, RealProvider, ask, audited, new_key, session, settings
from identity import provider as provider
from playwright.sync_api import expect
from pymilvus import MilvusClient
from server import find_binary, run_holdfast, wait_until

pytestmark = pytest.mark.process


def test_groups_decide_what_a_token_may_do(provider, start_server, tmp_path):
    log = tmp_path / "audit"
    server = start_server(env=settings(provider.issuer) | {"HOLDFAST_AUDIT__FILE": str(log)})
    token = provider.token(groups=[*MANY_GROUPS, "dba"], email="ada@shop.test")
    # Its subject does not make it the local user of that name, nor does a group give the role of its name.
    limited = provider.token(sub="root", groups=["ou=analysts", "admin"])
    with (
        closing(MilvusClient(server.uri, token=token)) as admin,
        closing(MilvusClient(server.uri, token=limited)) as analyst,
    ):
        admin.create_collection("books", dimension=2, consistency_level="Strong")
        admin.insert("books", [{"id": 1, "vector": [0.5, 1.0]}])
        assert analyst.list_collections() == []
        admin.create_role("reader")
        admin.grant_privilege_v2("reader", "CollectionReadOnly", "books", db_name="default")
        assert analyst.search("books", [[0.5, 1.0]])[0][0]["id"] == 1
        assert json.loads(ask(f"{server.uri}/v2/vectordb/collections/list", limited, {})[1])["data"] == ["books"]
        with pytest.raises(grpc.RpcError, match="permission deny"):
            analyst.drop_collection("books")
        admin.revoke_privilege_v2("reader", "CollectionReadOnly", "books", db_name="default")
        assert analyst.list_collections() == []
        assert admin.list_users() == ["root"]
    status, why = ask(f"{server.uri}/v2/admin/api-keys/create", token, {"user": "root", "expires_in": "1h"})
    assert status == 403 and "can't make API keys" in why

    (tmp_path / "token").write_text(token + "\n")
    flags = ["--server", server.uri, "--token-file", str(tmp_path / "token")]
    done = run_holdfast("backup", "create", "first", *flags, timeout=90)
    assert done.returncode == 0, done.stderr
    for call in ("CreateCollection", "StartBackupTask", "EndBackupTask"):
        assert audited(log, call=call, user=f"{provider.issuer}#ada")["sso_name"] == "ada@shop.test"
    audited(log, call="DropCollection", user=f"{provider.issuer}#root", result="permission_denied")
    assert token[-40:] not in log.read_text() + server.log.read_text()


def test_only_valid_tokens_are_accepted(provider, start_server):
    keys = dict.fromkeys(["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"], rsa := new_key("RSA", 2048))
    keys |= {"ES384": new_key("EC", "P-384"), "EdDSA": new_key("OKP", "Ed25519")}
    provider.keys += [rsa, keys["ES384"], keys["EdDSA"]]
    server = start_server(env=settings(provider.issuer, groups_claim="realm.roles", subject_roles="ada=public"))
    token, now = provider.token, int(time.time())
    signed = [token(), *(token(key, alg) for alg, key in keys.items())]
    for valid in (*signed, token(aud=["other", "holdfast"]), token(nbf=now + 30)):
        assert json.loads(session(server, valid)[1])["is_admin"] is False
    for groups in ({"realm": {"roles": ["dba"]}}, {"realm.roles": "dba"}):
        assert json.loads(session(server, token(sub="bob", **groups))[1])["is_admin"] is True

    changed = token(realm={"roles": ["dba"]}).split(".")[1]
    refused = [
        (token(exp=now - 1), "has expired"),
        (token(nbf=now + 3000), "not valid yet"),
        (token(aud="other"), "audience"),
        (token(aud=[]), "audience"),
        (token(iss=provider.issuer + "other"), "issuer"),
        (token(sub="bob"), "no group with a role"),
        (token(groups=MANY_GROUPS + MANY_GROUPS[:150]), "more than 32 KiB"),
        (token(new_key("oct", 256), "HS256"), "algorithm"),
        (token(new_key("oct", 256), "none"), "not a signed JWT"),
        ("a.b.c", "not a signed JWT"),
        *((token(**{claim: None}), "not a signed JWT") for claim in ("exp", "aud", "sub")),
        *((valid.replace(valid.split(".")[1], changed), "signature") for valid in signed),
        *((token(new_key()), "signature") for _ in range(20)),
    ]
    began, fetches = time.monotonic(), provider.fetches
    with ThreadPoolExecutor(len(refused)) as pool:
        answers = pool.map(lambda case: session(server, case[0]), refused)
        for (_, expected), (status, why) in zip(refused, answers, strict=True):
            assert status == 401 and expected in why, (expected, why)
    assert provider.fetches - fetches <= time.monotonic() - began + 2


def test_rotation_and_outage_of_the_provider(provider, start_server):
    provider.is_down = True
    server = start_server(env=settings(provider.issuer))
    old, key = provider.token(), new_key()
    assert [session(server, login)[0] for login in (old, ROOT)] == [503, 200]
    wait_until("the log says why", lambda: "openid-configuration answers 503" in server.log.read_text())
    provider.is_down = False
    assert session(server, old)[0] == 200

    provider.is_down = True
    new = provider.token(key)
    assert [session(server, login)[0] for login in (new, old, provider.token(sub="bob"))] == [503, 200, 200]
    provider.is_down, provider.keys = False, [key]
    assert [session(server, login)[0] for login in (new, old)] == [200, 401]


def test_keys_are_not_trusted_for_ever(provider, start_server):
    provider.keys.append(new_key())
    kept, withdrawn = map(provider.token, provider.keys)
    server = start_server(env=settings(provider.issuer, keys_refresh_interval="1s", keys_age_max="2s"))
    assert session(server, withdrawn)[0] == 200
    provider.keys.pop()
    wait_until("the withdrawn key is refused", lambda: session(server, withdrawn)[0] == 401)
    assert session(server, kept)[0] == 200
    provider.is_down = True
    wait_until("the old keys are given up", lambda: session(server, kept)[0] == 503)


def test_a_stream_ends_with_its_token(holdfast, provider, start_server, tmp_path):
    def follow(token):
        for batch in holdfast.Admin(server.uri, token=token).changes("books", follow=True):
            assert "insert" not in [change.kind for change in batch.changes]

    server = start_server(env=settings(provider.issuer))
    file = tmp_path / "token"
    file.write_text(provider.token())
    with closing(MilvusClient(server.uri, token=ROOT)) as root, ThreadPoolExecutor() as pool:
        root.create_collection("books", dimension=2)
        command = [find_binary(), "changes", "books", "--follow", "--server", server.uri, "--token-file", file]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env={}) as reader:
            try:
                assert "definition" in reader.stdout.readline()
                brief = provider.token(exp=time.time() + 1)
                waiting = pool.submit(follow, brief)
                # The command goes on with what the file has, and may read it at any moment.
                (new := tmp_path / "new").write_text(brief)
                new.replace(file)
                wait_until("the token has expired", lambda: session(server, brief)[0] == 401)
                root.insert("books", [{"id": 1, "vector": [0.5, 1.0]}])
                assert "has expired" in reader.communicate(timeout=60)[1] and reader.returncode != 0
            finally:
                reader.kill()
        assert waiting.exception().code == "unauthenticated"


@pytest.fixture
def real_provider(tmp_path):
    real = RealProvider(tmp_path)
    yield real
    real.stop()


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_console_and_a_program_log_in_at_a_real_provider(real_provider, start_server, tmp_path):
    def server_of(client, **more):
        env = settings(real_provider.issuer, ca_file=str(real_provider.ca_file), client_id=client, **more)
        return start_server(name=client, env=env | {"HOLDFAST_AUDIT__FILE": str(tmp_path / f"{client}.audit")})

    (tmp_path / "secret").write_text(CLIENT_SECRET + "\n")
    public, server = server_of("public"), server_of("confidential", client_secret_file=str(tmp_path / "secret"))
    console = f"{server.http}/ui/"
    real_provider.start([f"{public.http}/ui/", console])
    with closing(MilvusClient(server.uri, token=real_provider.robot_token())) as robot:
        robot.create_role("made_by_a_robot")

    with run_chromium() as chromium:
        page, errors = new_page(chromium, ignore_https_errors=True), []
        page.on("pageerror", lambda error: errors.append(error))
        page.clock.install()
        single_sign_on = button(page, "Log in with single sign-on")
        page.goto(f"{public.http}/ui/?code=other&state=other")
        expect(page.get_by_role("alert")).to_contain_text("did not begin in this tab")
        single_sign_on.click()
        enter(page, "Account", "sales-bob")
        expect(page.get_by_role("alert")).to_contain_text("no group with a role")
        audited(tmp_path / "public.audit", call="SingleSignOn", result="unauthenticated")

        page.context.clear_cookies()
        page.goto(f"{console}#/roles")
        single_sign_on.click()
        enter(page, "Account", "dba-ada")
        expect(page.get_by_text("made_by_a_robot").first).to_be_visible()
        expect(page.get_by_text("dba-ada@shop.test")).to_be_visible()
        assert page.url == f"{console}#/roles"

        def login():
            return page.evaluate("atob(sessionStorage.getItem('holdfast.login'))")

        first = login()
        page.clock.fast_forward("31:00")
        wait_until("the token is renewed", lambda: login() != first, 90)
        assert json.loads(session(server, login())[1])["user"] == f"{real_provider.issuer}#dba-ada"
        button(page, "Log out").click()
        expect(single_sign_on).to_be_visible()
        assert page.evaluate("sessionStorage.length") == 0
        assert not errors
