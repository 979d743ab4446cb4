"""Fixtures: standalone servers that remember what they have acknowledged."""

import pytest
from disaster import Site


@pytest.fixture
def new_site(start_server, tmp_path):
    """Starts a site without collections: `new_site(name, keys=..., logins=...)`."""
    return lambda name="own", **options: Site(start_server, tmp_path, name, **options)


@pytest.fixture
def site(new_site):
    """A site with five rows in `books`."""
    made = new_site()
    made.create()
    return made
