"""Several issuers, and the manual's recipes with tokens that have the shape which each provider documents."""

import json
import tomllib
from urllib.parse import parse_qs, urlsplit

import pytest
from identity import MockProvider, ask, new_key, recipe, session, settings
from identity import provider as provider
from logins import AUTH, ROOT
from server import run_holdfast, wait_until

pytestmark = pytest.mark.process

NO_ROLE, FOREIGN, MALFORMED = "no group with a role", "token's audience", "not a signed JWT"
GOOGLE_CLIENT = "CLIENT_ID.apps.googleusercontent.com"
#: For each recipe: the claims of some tokens, and whom each logs in or a part of its refusal.
TOKENS = {
    "Keycloak": [
        ({"aud": "holdfast-console", "groups": ["/db-admins"], "preferred_username": "eve"}, "admin eve"),
        ({"aud": ["holdfast", "account"], "groups": ["/analysts"], "preferred_username": "robot"}, "user robot"),
        ({"aud": "holdfast", "groups": ["/sales/db-admins"]}, NO_ROLE),
        ({"aud": "account", "azp": "holdfast-console", "groups": ["/db-admins"]}, FOREIGN),
    ],
    "Entra ID": [
        ({"aud": "CLIENT_ID", "roles": ["Holdfast.Admin"], "preferred_username": "eve"}, "admin eve"),
        ({"aud": "CLIENT_ID", "roles": ["Holdfast.Reader"], "azp": "program", "sub": "oid"}, "user oid"),
        ({"aud": "CLIENT_ID", "azp": "program"}, NO_ROLE),
        # The recipe does not use groups, so their absence is not the cause.
        ({"aud": "CLIENT_ID", "_claim_names": {"groups": "src1"}}, NO_ROLE),
        ({"aud": "api://CLIENT_ID", "roles": ["Holdfast.Admin"], "iss": "issuer of version 1"}, "token's issuer"),
    ],
    "Okta": [
        ({"aud": "CLIENT_ID", "groups": ["db-admins"], "email": "eve@shop.test"}, "admin eve@shop.test"),
        ({"aud": "api://holdfast", "cid": "PROGRAM_CLIENT_ID", "sub": "PROGRAM_CLIENT_ID"}, "user PROGRAM_CLIENT_ID"),
        ({"aud": "CLIENT_ID"}, NO_ROLE),
        ({"aud": "api://default", "groups": ["db-admins"]}, FOREIGN),
    ],
    "Cognito": [
        ({"token_use": "id", "aud": "CLIENT_ID", "cognito:groups": ["db-admins"]}, "admin ada"),
        ({"token_use": "access", "client_id": "CLIENT_ID", "cognito:groups": ["analysts"]}, "user ada"),
        ({"token_use": "access", "client_id": "PROGRAM_CLIENT_ID", "sub": "PROGRAM_CLIENT_ID"}, "user PROGRAM"),
        ({"token_use": "access", "client_id": "foreign", "cognito:groups": ["db-admins"]}, FOREIGN),
        ({"token_use": "access", "client_id": "CLIENT_ID", "aud": "other", "cognito:groups": ["db-admins"]}, FOREIGN),
        ({"token_use": "access", "cognito:groups": ["db-admins"]}, MALFORMED),
        ({"client_id": "CLIENT_ID", "cognito:groups": ["db-admins"]}, MALFORMED),
    ],
    "Google": [
        ({"aud": GOOGLE_CLIENT, "hd": "example.com", "email": "eve@example.com"}, "user eve@example.com"),
        ({"aud": GOOGLE_CLIENT, "hd": "example.com", "sub": "USER_ID"}, "admin USER_ID"),
        ({"aud": "https://db.example.com", "sub": "SERVICE_ACCOUNT_ID"}, "user SERVICE_ACCOUNT_ID"),
        ({"aud": GOOGLE_CLIENT, "email": "eve@example.com"}, NO_ROLE),
        ({"aud": "https://db.example.com", "sub": "foreign"}, NO_ROLE),
    ],
}


def outcome(server, token: str) -> str:
    """`admin NAME`, `user NAME`, or the reason for the refusal."""
    status, text = session(server, token)
    if status != 200:
        return text
    who = json.loads(text)
    return f"{'admin' if who['is_admin'] else 'user'} {who['sso_name']}"


@pytest.fixture
def start_with(start_server, tmp_path):
    """Starts a server with logins and this settings file."""

    def start(text: str, env=AUTH):
        (tmp_path / "holdfast.toml").write_text(text)
        return start_server("--config", str(tmp_path / "holdfast.toml"), env=env)

    return start


@pytest.mark.parametrize("heading", TOKENS)
def test_a_recipe_accepts_the_tokens_of_its_provider(provider, start_with, tmp_path, heading):
    provider.keys = [new_key("RSA", 2048)]
    (tmp_path / "secret").write_text("secret")
    server = start_with(recipe(heading, issuer=provider.issuer, client_secret_file=tmp_path / "secret"))
    for claims, expected in TOKENS[heading]:
        token = provider.token(alg="RS256", **{"aud": None, "groups": None} | claims)
        assert expected in outcome(server, token), claims

    _, begun = ask(f"{server.http}/ui/sso", ROOT, {"authorize": {"redirect_uri": f"{server.http}/ui/"}})
    asked = parse_qs(urlsplit(json.loads(begun)["url"]).query)
    assert asked["code_challenge_method"] == ["S256"]
    if heading == "Google":
        assert (asked["access_type"], asked["prompt"]) == (["offline"], ["consent"])


def test_a_token_without_its_groups_is_refused_with_the_cause(provider, start_server):
    server = start_server(env=settings(provider.issuer, subject_roles="bob=admin"))
    for pointer in ({"_claim_names": {"groups": "src1"}}, {"hasgroups": True}):
        assert "the user has too many" in outcome(server, provider.token(groups=None, **pointer))
        assert outcome(server, provider.token(groups=None, sub="bob", **pointer)) == "admin bob"


def test_issuers_share_no_keys_audiences_or_roles(provider, start_with, tmp_path):
    with MockProvider() as pods:
        pods.bearer = "first-bearer"
        (tmp_path / "token").write_text("first-bearer\n")
        further = f"""
            [auth.issuers.pods]
            issuer = "{pods.issuer}"
            token_file = "{tmp_path}/token"
            audiences = ["pods"]
            groups_claim = "kubernetes.io.namespace"
            group_roles = ["ops=admin", "dba=reader"]
        """
        server = start_with(further, settings(provider.issuer, subject_roles="boss=admin"))

        def pod(namespace, key=None, **claims):
            return pods.token(key, **{"aud": "pods", "kubernetes.io": {"namespace": namespace}} | claims)

        for token, expected in [
            (provider.token(), "admin ada"),
            (pod("ops"), "admin ada"),
            (pod("dba"), "user ada"),
            (pod("other", sub="boss"), NO_ROLE),
            (provider.token(groups=["ops"]), NO_ROLE),
            (pod("ops", aud="holdfast"), FOREIGN),
            (provider.token(aud="pods"), FOREIGN),
            (pod("ops", provider.keys[0]), "signature"),
            (provider.token(pods.keys[0]), "signature"),
            (pod("ops", iss=pods.issuer + "other"), "token's issuer"),
        ]:
            assert expected in outcome(server, token)
        assert json.loads(session(server, pod("ops"))[1])["user"] == f"{pods.issuer}#ada"

        # One issuer's outage does not hold up the other's new key, which is fetched with the file's new token.
        provider.is_down = True
        pods.bearer = "second-bearer"
        pods.keys = [new_key()]
        assert "unavailable" in outcome(server, pod("ops"))
        wait_until("the log says why", lambda: "answers 403" in server.log.read_text())
        (tmp_path / "token").write_text("second-bearer")
        assert outcome(server, pod("ops")) == "admin ada"
        assert "-bearer" not in server.log.read_text()


FIRST = '[auth.oidc]\nissuer = "https://a.invalid"\nclient_id = "console"\ngroup_roles = ["dba=admin"]\n'
SECOND = '[auth.issuers.b]\nissuer = "https://b.invalid"\naudiences = ["holdfast"]\ngroup_roles = ["dba=admin"]\n'


def test_unsafe_settings_of_issuers_are_refused(tmp_path):
    for text, env, expected in [
        (FIRST + SECOND, AUTH, "the configuration is valid"),
        (SECOND, AUTH, "the configuration is valid"),
        (SECOND, {}, "issuers.b needs it"),
        (FIRST + SECOND.replace("b.invalid", "a.invalid"), AUTH, "a URL that no other issuer has"),
        (SECOND.replace("https", "http"), AUTH, "must begin with https://"),
        (SECOND.replace('"holdfast"', ""), AUTH, "audiences: set it"),
        (SECOND + 'client_id = "console"', AUTH, "the console uses only auth.oidc"),
        (FIRST + 'login_parameters = ["state=fixed"]', AUTH, "Holdfast sets state itself"),
        (FIRST + 'login_parameters = ["offline"]', AUTH, "is not NAME=VALUE"),
    ]:
        (tmp_path / "holdfast.toml").write_text(text)
        done = run_holdfast("config", "check", "--config", str(tmp_path / "holdfast.toml"), env=env)
        assert expected in done.stdout + done.stderr, text
        assert (done.returncode == 0) == expected.endswith("is valid")


def test_variables_can_set_the_lists_of_a_further_issuer():
    keys = {"ISSUER": "https://b.invalid", "AUDIENCES": "one,two", "GROUP_ROLES": '["dba=admin"]'}
    env = AUTH | {f"HOLDFAST_AUTH__ISSUERS__B__{key}": value for key, value in keys.items()}
    done = run_holdfast("config", "show", env=env)
    assert done.returncode == 0, done.stderr
    shown = tomllib.loads(done.stdout)["auth"]["issuers"]["b"]
    assert (shown["audiences"], shown["group_roles"]) == (["one", "two"], ["dba=admin"])


def test_a_role_that_does_not_exist_is_logged_once(provider, start_server):
    server = start_server(env=settings(provider.issuer, group_roles="dba=admin,dba=raeder"))
    for user in ("ada", "bob"):
        assert outcome(server, provider.token(sub=user)) == f"admin {user}"
    server.stop()
    [warning] = [line for line in server.tail(500).splitlines() if "role that does not exist" in line]
    assert "raeder" in warning
