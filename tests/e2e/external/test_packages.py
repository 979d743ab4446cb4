"""`scripts/package`, in a project whose server is a few lines that use the C library as the real one does."""

import gzip
import json
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest
from server import PROJECT

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

FILES = {
    "Cargo.toml": """
        [package]
        name = "holdfast"
        version = "1.2.3"
        edition = "2024"
        [build-dependencies]
        cc = "1"
        [workspace]
    """,
    "build.rs": 'fn main() { cc::Build::new().file("side.c").compile("side"); }',
    "side.c": '#include <sys/stat.h>\nint side(void) { struct stat root; return 3 + stat("/", &root); }\n',
    "src/main.rs": """
        unsafe extern "C" { safe fn side() -> i32; }
        fn main() {
            assert_eq!(f64::from(side()).hypot(4.0), 5.0);
            assert!(f64::from(side()).ln() < f64::from(side()).exp());
            assert!(std::thread::spawn(|| std::panic::resume_unwind(Box::new(()))).join().is_err());
            println!("holdfast 1.2.3");
        }
    """,
    "deploy/python/try_readme.py": "import os, subprocess; subprocess.check_call(os.environ['HOLDFAST_BIN'])",
    "deploy/python/train_profile.py": """if True:
        import os, subprocess, sys
        for run in ("loads", "calls"):
            subprocess.check_call(os.environ["HOLDFAST_BIN"], env={"LLVM_PROFILE_FILE": f"{sys.argv[1]}/{run}/%m.profraw"})
    """,
    "deploy/bill_of_materials.py": "",
}
COPIED = (
    *("scripts/package", "scripts/prerequisites.sh", "docker/Dockerfile", "docker/root.sh"),
    *("tests/requirements.txt", "rust-toolchain.toml"),
)


@pytest.fixture(scope="module")
def project(tmp_path_factory) -> Path:
    """The small project, with a binary that is linked for this machine in target/debug."""
    folder = tmp_path_factory.mktemp("project")
    for name in (*FILES, *COPIED):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
    for name, text in FILES.items():
        (folder / name).write_text(text)
    for name in COPIED:
        shutil.copy(PROJECT / name, folder / name)
    subprocess.run(["cargo", "build", "--quiet", "--target-dir=target"], cwd=folder, check=True)
    return folder


def package(project: Path, arguments: str, binary: str = "", **variables: str) -> subprocess.CompletedProcess:
    """Runs the script, which builds a binary unless one is given."""
    environment = os.environ | {"HOLDFAST_BIN": binary, "CARGO_TARGET_DIR": "target", "PIP_NO_DEPS": "1"} | variables
    command = [project / "scripts/package", *arguments.split()]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def imports(binary: Path | str) -> dict[str, int]:
    """The functions that a binary takes from glibc, each with the minor version that it needs."""
    table = subprocess.check_output(["objdump", "-T", binary], text=True)
    return {name: int(minor) for minor, name in re.findall(r"GLIBC_2\.(\d+)\S* +(\w+)", table)}


@pytest.mark.parametrize("flag", ["", "--no-pgo"])
def test_the_binary_is_built_with_a_profile_by_default_and_needs_only_glibc_2_28(project, flag):
    done = package(project, f"{flag} binary", CARGO_TERM_VERBOSE="true")
    assert done.returncode == 0, done.stderr
    assert ("-Cprofile-use" in done.stderr) == (flag != "--no-pgo")
    needed = imports(done.stdout.strip())
    assert max(needed.values()) <= 28
    # Zig has functions of these names too, but those of glibc are tuned for the processor.
    assert {"hypot", "log", "exp", "memcpy", "memset"} <= needed.keys()


def test_a_release_refuses_a_binary_that_needs_a_newer_glibc(project):
    if imports(project / "target/debug/holdfast")["hypot"] <= 28:
        pytest.skip("needs glibc 2.35 or later")
    done = package(project, "release", "target/debug/holdfast")
    assert done.returncode == 1 and done.stderr.endswith("a release must run with 2.28\n"), done.stderr


@pytest.mark.skipif(not shutil.which("buildah"), reason="needs buildah")
def test_the_image_archive_has_the_tag_of_the_compose_files(project, tmp_path):
    # This image must not replace the machine's own image `holdfast`, so the script finds no Docker.
    (tmp_path / "docker").symlink_to(shutil.which("false"))
    storage = tmp_path / "storage.conf"
    storage.write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{tmp_path}/images"\nrunroot = "{tmp_path}/run"\n')
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CONTAINERS_STORAGE_CONF": str(storage)}
    done = package(project, "image", "target/debug/holdfast", **variables)
    assert done.returncode == 0, done.stderr
    (compressed,) = project.glob("dist/*.image.tar.gz")
    # The buildah of Debian 12 can't load a compressed archive.
    file = tmp_path / "image.tar"
    file.write_bytes(gzip.decompress(compressed.read_bytes()))
    with tarfile.open(file) as archive:
        (image,) = json.load(archive.extractfile("manifest.json"))
    assert set(image["RepoTags"]) >= {f"docker.io/library/holdfast:{tag}" for tag in ("1.2.3", "latest")}
    subprocess.run(["buildah", "pull", f"docker-archive:{file}"], env=os.environ | variables, check=True)


def test_no_workflow_uses_a_runner_that_github_has_deprecated():
    workflows = "".join(file.read_text() for file in PROJECT.glob(".github/workflows/*.yml"))
    assert min(map(int, re.findall(r"ubuntu-(\d+)", workflows))) >= 24
