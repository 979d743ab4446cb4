"""Prints the crates in the server for this machine as a CycloneDX bill of materials.

    python3 deploy/bill_of_materials.py BINARY VERSION

Cargo.lock also lists the crates of tests, of build scripts and of other systems, so Cargo is asked which are linked.
"""

import hashlib
import json
import subprocess
import sys
import tomllib
from pathlib import Path
from urllib.parse import quote

PROJECT = Path(__file__).resolve().parent.parent
TREE = "cargo tree --locked --package holdfast --edges normal,no-proc-macro --prefix none --format {p}|{l}|"


def component(kind: str, name: str, version: str, licence: str, sha256: str) -> dict[str, object]:
    """An entry of the bill."""
    return {
        "type": kind,
        "name": name,
        "version": version,
        # Older crates separate alternatives with a slash.
        "licenses": [{"expression": " OR ".join(part.strip() for part in licence.split("/"))}],
        "hashes": [{"alg": "SHA-256", "content": sha256}],
    }


def libraries() -> list[dict[str, object]]:
    """The linked crates of other projects. Only those have a checksum."""
    licences = {}
    for line in subprocess.check_output(TREE.split(), cwd=PROJECT, text=True).splitlines():
        package, licence, _ = line.rsplit("|", 2)
        name, version = package.split()[:2]
        licences[name, version.removeprefix("v")] = licence
    found = []
    for crate in tomllib.loads((PROJECT / "Cargo.lock").read_text())["package"]:
        name, version = crate["name"], crate["version"]
        if (name, version) in licences and "checksum" in crate:
            entry = component("library", name, version, licences[name, version], crate["checksum"])
            found.append(entry | {"purl": f"pkg:cargo/{name}@{quote(version)}"})
    return found


def main(binary: str, version: str) -> None:
    """Print the bill."""
    sha256 = hashlib.sha256(Path(binary).read_bytes()).hexdigest()
    server = component("application", "holdfast", version, "Apache-2.0", sha256)
    bill = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": {"component": server}}
    print(json.dumps(bill | {"components": libraries()}, indent=2))


if __name__ == "__main__":
    main(*sys.argv[1:])
