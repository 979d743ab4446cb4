"""The verdict of `holdfast ctl check`, and an operator who follows its advice."""

import json
import shlex
import uuid
from collections.abc import Callable

from server import wait_until

#: Runs a command against a server, returns its output, and raises if it fails.
Run = Callable[..., str]


def verdict(run: Run) -> dict:
    return json.loads(run("ctl", "check", "--json"))["verdict"]


def follow_advice(run: Run, state: str, problem: str) -> None:
    """Checks the state and the first concern of the verdict, and runs the command that it prints."""
    found = verdict(run)
    assert found["state"] == state, found
    concern = found["concerns"][0]
    assert problem in concern["problem"], found
    program, *words = shlex.split(concern["remedy"].replace("NAME", uuid.uuid4().hex))
    assert program == "holdfast", found
    run(*words)


def printed_command(found: dict, **chosen: object) -> list[str]:
    """The arguments of a verdict's recovery command, with the values chosen for its words in capitals."""
    program, *words = shlex.split(found["recovery"]["command"])
    assert program == "holdfast", found
    assert chosen.keys() <= set(words), found
    return [str(chosen.get(word, word)) for word in words]


def wait_until_safe(run: Run) -> dict:
    """Returns the first verdict that is `safe`."""
    return wait_until("it is safe", lambda: (found := verdict(run))["state"] == "safe" and found, 120, 0.5)
