"""Makes sets of real vectors from packages of Debian 12 and conda-forge.

    python benches/public_sets.py sift --rows 2500000

Benchmarks call this module when `--data` names one of its sets. A set is one `.npy` file whose last rows are the
queries. It is kept in the folder that BENCH_SETS names, or else in `target/sets`. The vectors are for measuring only,
and are not distributed with Holdfast.

    pictures  Fashion-MNIST, by Han Xiao, Kashif Rasul and Roland Vollgraf of Zalando Research (MIT licence)
    words     the word vectors of spaCy's model en_core_web_lg, by Explosion (MIT licence)
    sift      David Lowe's SIFT descriptors, computed by OpenCV from the wallpapers of KDE Plasma, MATE, UKUI and
              Lomiri. Each package's `copyright` file names the artists and their licences
"""

from __future__ import annotations

import argparse
import gzip
import itertools
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import numpy as np

#: The rows of each set that a benchmark uses unless it is told otherwise. Only `sift` can have many more.
ROWS = {"pictures": 60_000, "words": 340_000, "sift": 250_000}
#: So many rows at the end of a file are queries.
QUERIES = 1_000

WALLPAPERS = (
    "plasma-workspace-wallpapers",
    "mate-backgrounds",
    "ukui-wallpapers",
    "lomiri-wallpapers-16.04",
    "lomiri-wallpapers-20.04",
)


def file(name: str, rows: int) -> Path:
    """The file of a set. It is made if it is missing, or if it has fewer rows than are wanted and possible."""
    folder = Path(os.environ.get("BENCH_SETS") or Path(__file__).resolve().parents[1] / "target" / "sets")
    path = folder / f"{name}.npy"
    if path.is_file() and (name != "sift" or len(np.load(path, mmap_mode="r")) >= rows + QUERIES):
        return path
    print(f"making {path}", flush=True)
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder) as temporary:
        work = Path(temporary).resolve()
        vectors = sift(work, rows) if name == "sift" else {"pictures": pictures, "words": words}[name](work)
        np.save(work / path.name, vectors)
        (work / path.name).replace(path)
    return path


def pictures(work: Path) -> np.ndarray:
    """70,000 pictures of 28 by 28 grey pixels: those for training, then those for tests."""
    folder = unpack(work, "dataset-fashion-mnist") / "datasets" / "fashion-mnist"
    files = (gzip.decompress((folder / f"{part}-images-idx3-ubyte.gz").read_bytes()) for part in ("train", "t10k"))
    header = 16
    return np.frombuffer(b"".join(data[header:] for data in files), np.uint8).reshape(-1, 28 * 28)


def words(work: Path) -> np.ndarray:
    """About 343,000 vectors of 300 dimensions. They are shuffled, because the model sorts its words by frequency."""
    package = "spacy-model-en_core_web_lg=3.8.0"
    run(
        work,
        "micromamba",
        "create",
        "-yq",
        "-p",
        work / "model",
        "--no-deps",
        "--override-channels",
        "-c",
        "conda-forge",
        package,
    )
    vectors = np.load(next((work / "model").rglob("vocab/vectors")))
    return np.random.default_rng(1).permutation(vectors[vectors.any(axis=1)])


def sift(work: Path, rows: int) -> np.ndarray:
    """Descriptors of 128 bytes, picture by picture. A million take two to four CPU minutes.

    The queries come from every eighth picture, which gives no rows. More rows only extend a shorter set.
    """
    try:
        import cv2
    except ImportError:
        raise SystemExit(
            "the set sift is made with OpenCV: install benches/recall/requirements.txt, and run "
            f"`python benches/public_sets.py sift --rows {rows}`"
        ) from None

    cv2.setNumThreads(1)
    # With OpenCV's own thresholds, these pictures have too few key points.
    detector = cv2.SIFT.create(contrastThreshold=0.004, edgeThreshold=20)

    def describe(picture: np.ndarray) -> np.ndarray:
        _, found = detector.detectAndCompute(np.ascontiguousarray(picture), np.ones(picture.shape, np.uint8))
        return np.empty((0, 128), np.uint8) if found is None else found.astype(np.uint8)

    def middle(path: Path, height: int, width: int, scale: float = 1.0) -> np.ndarray:
        picture = np.asarray(cv2.imread(str(path), cv2.IMREAD_GRAYSCALE))
        picture = cv2.resize(picture, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA)
        top, left = max(picture.shape[0] - height, 0) // 2, max(picture.shape[1] - width, 0) // 2
        return picture[top : top + height, left : left + width]

    files = wallpapers(unpack(work, *WALLPAPERS))
    held_out = files[7::8]
    candidates = np.concatenate([describe(middle(path, 600, 900)) for path in held_out])
    queries = np.random.default_rng(1).choice(candidates, QUERIES, replace=False)
    parts, count = [], 0
    # A picture has other descriptors when it is mirrored, inverted or made smaller.
    for scale, inverted, mirrored, path in itertools.product((1.0, 0.6), (False, True), (False, True), files):
        if path in held_out:
            continue
        # OpenCV needs about 250 bytes for each pixel.
        picture = middle(path, 2_400, 3_600, scale)
        picture = np.fliplr(picture) if mirrored else picture
        parts.append(describe(np.invert(picture) if inverted else picture))
        count += len(parts[-1])
        if count >= rows:
            return np.concatenate([*parts, queries])
    raise SystemExit(f"the wallpapers have only {count:,} descriptors: use fewer --rows")


def wallpapers(folder: Path) -> list[Path]:
    """The largest file of each motif, the largest first. Files below 300 kB have too little detail."""
    files = [path for path in folder.rglob("*") if path.suffix in (".jpg", ".png") and not path.is_symlink()]
    motifs: dict[str, Path] = {}
    for path in sorted(files, key=lambda path: (-path.stat().st_size, path)):
        # Plasma has a folder for the sizes of a motif. Elsewhere, the name begins with the motif.
        place = path.relative_to(folder).parts
        motif = place[1] if place[0] == "wallpapers" else path.stem.split("_")[0]
        if path.stat().st_size >= 300_000:
            motifs.setdefault(motif, path)
    return list(motifs.values())


def unpack(work: Path, *packages: str) -> Path:
    """Downloads Debian packages without installing them, and returns their `usr/share`."""
    run(work, "apt-get", "download", *packages)
    for archive in work.glob("*.deb"):
        run(work, "dpkg-deb", "--extract", archive, work)
    return work / "usr" / "share"


def run(work: Path, program: str, *arguments: str | Path) -> None:
    """Runs a package manager, and shows its output only if it fails."""
    if not shutil.which(program):
        raise SystemExit(f"this set is made with {program}, which is not in PATH: install it, or use other --data")
    done = subprocess.run([program, *arguments], cwd=work, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"{done.stdout}{done.stderr}{program} ended with {done.returncode}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", choices=ROWS)
    parser.add_argument("--rows", type=int, default=ROWS["sift"], help="the least number of rows of sift")
    options = parser.parse_args()
    print(file(options.name, options.rows))


if __name__ == "__main__":
    main()
