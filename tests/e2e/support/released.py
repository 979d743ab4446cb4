"""The archives in `tests/released/`, which hold the data that released versions have stored."""

import tarfile
from pathlib import Path

from server import PROJECT

RELEASED = PROJECT / "tests" / "released"
#: The commits of the releases, oldest first.
VERSIONS = ("56486f7", "383e80d7", "b55654ea", "f709db80", "a1475474", "b5fab40b", "6161fe50")
#: The first release had no backups, texts or users.
LATER_VERSIONS = VERSIONS[1:]
#: Namespaces and the division by vector came with format level 4.
VERSIONS_BEFORE_LEVEL_4 = VERSIONS[:4]
#: Changes of model and stored models came with format level 5.
VERSIONS_BEFORE_LEVEL_5 = VERSIONS[:5]
#: Compression, vectors in 16 bits and the tokenizer `multilingual` came with format level 6.
VERSIONS_BEFORE_LEVEL_6 = VERSIONS[:6]


def unpack(name: str, folder: Path) -> Path:
    """Unpacks an archive. Blocks of zeros, such as those of preallocated files, take no space."""
    with tarfile.open(RELEASED / f"{name}.tar.xz") as archive:
        # Debian 12 has Python 3.11.2, which is older than the filters.
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(folder)
    return folder
