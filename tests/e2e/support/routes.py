"""The routes of each port, read from the proto files, the OpenAPI documents and the routers' source."""

from __future__ import annotations

import json
import re
from typing import NamedTuple

from rest_requests import PREFIX, valid_requests
from server import PROJECT


class Route(NamedTuple):
    """An HTTP method or `GRPC`, a path, and a request that is well-formed enough to get its login checked."""

    method: str
    path: str
    body: bytes = b""


#: Each file that builds a router: its port, and how many of its routes have a computed path. The functions below find
#: those routes in other ways, so extend them when a number changes.
ROUTERS = {
    "api/rest/src/service.rs": ("public", 1),
    "cluster/node-rpc/src/services.rs": ("internal", 2),
    "ops/admin/src/api/routes.rs": ("public", 4),
    "ops/process/src/http.rs": ("http", 0),
    "ops/process/src/http/console.rs": ("http", 0),
    "ops/process/src/http/sso.rs": ("http", 0),
    "ops/process/src/public_routes.rs": ("public", 7),
    "roles/log-node/src/grpc.rs": ("internal", 1),
}
#: The services that libraries add to the public port.
STANDARD_GRPC = (
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
)
OPENAPI = (PREFIX + "openapi.json", "/v2/admin/openapi.json")
_LITERAL = re.compile(r'\.route\(\s*(?:&format!\()?"(/[^"]*|\{PREFIX\}[\w./-]+)"\)?,\s*(.*)')
_ANY = re.compile(r"\.(?:(?:route|nest|fallback)(?:_service)?|add_(?:optional_)?service)\(")


def check_routers() -> None:
    """Fails if the source has a router or a computed route that this module does not know."""
    found = {}
    for file in PROJECT.glob("crates/**/src/**/*.rs"):
        name = str(file.relative_to(PROJECT / "crates"))
        text = file.read_text().split("#[cfg(test)]\nmod tests {")[0]
        if "test" not in name and ("axum" in text or "tonic" in text) and (added := _ANY.findall(text)):
            found[name] = len(added) - len(_LITERAL.findall(text))
    assert found == {name: computed for name, (_, computed) in ROUTERS.items()}


def _in_source(port: str) -> set[Route]:
    return {
        _route(method, path.replace("{PREFIX}", "/v2/admin/"))
        for name, (its_port, _) in ROUTERS.items()
        if its_port == port
        for path, handler in _LITERAL.findall((PROJECT / "crates" / name).read_text())
        for method in re.findall(r"\b(get|post|put|patch|delete)\b", handler.lower()) or ["post"]
    }


def _route(method: str, path: str) -> Route:
    path = path.replace("{id}", "1").replace("{*name}", "index.html")
    return Route(method.upper(), path, b"{}" if method.upper() == "POST" else b"")


def _in_protos(folder: str) -> set[Route]:
    services = {}
    for file in PROJECT.glob(f"proto/{folder}/*.proto"):
        text = file.read_text()
        package = re.search(r"(?m)^package (\S+);", text)[1]
        services |= {name: (package, body) for name, body in re.findall(r"(?ms)^service (\w+) \{(.*?)^\}", text)}
    # A service that others extend is served only under their names.
    shared = {name for name in services if any(f'(extends) = "{name}"' in body for _, body in services.values())}
    routes = set()
    for name in services.keys() - shared:
        package, body = services[name]
        body += "".join(services[base][1] for base in shared if f'(extends) = "{base}"' in body)
        routes |= {Route("GRPC", f"/{package}.{name}/{call}") for call in re.findall(r"(?m)^\s*rpc (\w+)", body)}
    return routes


def public_routes(rest: dict, admin: dict) -> list[Route]:
    """The routes of the public port, given its two OpenAPI documents."""
    routes = _in_source("public") | _in_protos("public") | _in_protos("admin")
    routes |= {Route("GRPC", path) for path in STANDARD_GRPC} | {Route("GET", path) for path in OPENAPI}
    routes |= {Route("POST", PREFIX + path, json.dumps(body).encode()) for path, body in valid_requests(rest).items()}
    routes |= {_route(method, path) for path, methods in admin["paths"].items() for method in methods}
    # This call needs the name of a command in its first field.
    return sorted(it._replace(body=b"\n\x06status") if it.path.endswith(".Regions/Run") else it for it in routes)


def http_routes() -> list[Route]:
    """The routes of the HTTP port, except those that the console passes on to the public API."""
    protos = "".join(file.read_text() for file in PROJECT.glob("proto/admin/*.proto"))
    routes = _in_source("http") | {_route(*declared) for declared in re.findall(r'http: "(\w+) (\S+)"', protos)}
    return sorted(route for route in routes if route.path != "/ui/api/{*path}")


def internal_routes(*, log_node: bool) -> list[Route]:
    """The routes of a cluster node's log-node port, or of its rpc port."""
    return sorted(route for route in _in_protos("internal") if (".log_node." in route.path) == log_node)
