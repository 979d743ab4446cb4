"""Every command of the program: those that write rows with what they do to a shop, and the others with a reason."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, auto

from backups import moment
from pymilvus import DataType
from server import run_holdfast
from shop import SHAPES, Shop, State

#: The commands that write no rows of an existing collection, by the reason.
OTHERS = {
    "only reads": """
        search, query, export, changes, namespaces, history, status, health, completions, man-pages, config show, token,
        config check, collections list, collections describe, models status, models compare, databases list,
        aliases list, users list, roles list, api-keys list, backup list, backup show, backup schedule list, jobs list,
        jobs show, ctl check, ctl bundle, ctl wal status, ctl wal inspect, ctl wal verify, store check,
        encryption status, region status, region verify, region salvage list, upgrade status""",
    "changes names or logins, and drops no database that has a collection": """
        databases create, databases drop, aliases create, aliases drop, users create, users grant, users revoke,
        users drop, roles create, roles grant, roles revoke, roles drop, api-keys create, api-keys drop""",
    "runs, moves or stops processes and their work": """
        standalone, server, certs dev, cluster init, cluster add, cluster replace, cluster remove, cluster renew,
        cluster fetch, jobs cancel, ctl drain, ctl move, ctl rebalance, ctl channels, ctl wal drain, ctl wal forget,
        region switchover, region move, region rejoin, region remove, upgrade finish, kubernetes rollout,
        kubernetes wait-for-etcd, kubernetes replace-etcd-member""",
    "makes, repairs or deletes copies and keys": """
        backup create, backup init, backup verify, backup delete, backup schedule add, backup schedule remove,
        store scrub, store renew-second-bucket, encryption encrypt, encryption rotate, encryption rewrap""",
    "makes a new collection or server, so there is no earlier state": "branch, bootstrap",
    "gives up the past, and leaves today's rows alone": """
        store trim, store purge, store erase, region salvage discard""",
    "goes on without rows that are lost already": """
        region failover, region accept-loss, cluster recover, ctl wal give-up""",
    "is itself a way back, in which the test repeats it and reads the moment before it": "region salvage apply",
}


def commands_in_help(*path: str) -> set[str]:
    """The commands that `--help` shows below `path`, each as its words."""
    usage, _, rest = run_holdfast(*path, "--help").stdout.partition("Usage:")[2].partition("\n")
    if "COMMAND" not in usage:
        return {" ".join(path)}
    names = set(re.findall(r"^  ([a-z][a-z-]*) ", rest.partition("\nOptions:")[0], re.MULTILINE)) - {"help"}
    return set().union(*(commands_in_help(*path, name) for name in names))


class Undo(Enum):
    """What the undo does that a command prints."""

    #: It takes back only that call.
    KEEPS_NEWER_ROWS = auto()
    #: It puts the earlier collection in the place of the present one, which is kept.
    EXCHANGES = auto()
    #: It brings the earlier collection back under another name.
    BESIDE = auto()


@dataclass
class Change:
    """A command line, and what it does to a shop."""

    words: list
    after: State | None
    #: `None` if the command prints no undo.
    undo: Undo | None = None
    #: Whether no client may see a part of the change.
    is_atomic: bool = False
    #: Whether the name leaves its collection, so that rows which are written there don't show any more.
    moves_name: bool = False
    #: Whether the name goes back to a collection that exists already.
    is_undo: bool = False
    #: Whether the command drops the place of the rows of `acme`, so that a salvage can't write them.
    drops: bool = False
    #: What a second run does after the first has taken effect: "same", "refused", or "opposite".
    repeat: str = "same"
    #: How an operator repeats what a failover has lost, and a salvage only names.
    by_hand: Callable[[Shop], None] | None = None

    def run(self, shop: Shop) -> str:
        said = shop.run(*self.words)
        shop.state = self.after
        return said

    def repeated_by_hand(self) -> Change:
        return replace(self, by_hand=lambda shop: shop.run(*self.words))


#: Each case as its command, the function that prepares a shop for it, and the shape of that shop.
CASES: dict[str, tuple[str, Callable[[Shop], Change], str]] = {}


def crossed(command: str, *shapes: str):
    def add(prepare: Callable[[Shop], Change]):
        CASES.update({f"{prepare.__name__}-{shape}": (command, prepare, shape) for shape in shapes or SHAPES})
        return prepare

    return add


def edition(shop: Shop) -> dict[int, str]:
    """The rows of `acme` with one changed, one left out and one added."""
    return shop.state.without("acme", 3).of("acme") | {2: "second edition 2", 5: "a new title 5"}


def import_words(shop: Shop, *flags: str) -> list:
    return ["import", shop.file(edition(shop)), "--collection", shop.live, *shop.within("acme"), *flags]


@crossed("import")
def import_rows(shop: Shop) -> Change:
    return Change(import_words(shop), shop.state.adding("acme", edition(shop)))


@crossed("import")
def sync(shop: Shop) -> Change:
    return Change(import_words(shop, "--sync"), shop.state.having("acme", edition(shop)))


def drop_second_partition(shop: Shop) -> None:
    shop.client.release_partitions("books", ["globex"])
    shop.client.drop_partition("books", "globex")


@crossed("import")
def replace_and_keep(shop: Shop) -> Change:
    after = State({}).having("acme", edition(shop))
    by_hand = None if shop.has_namespaces else drop_second_partition
    file = shop.file(edition(shop), **({"$namespace": "acme"} if shop.has_namespaces else {}))
    words = ["import", file, "--collection", shop.live, "--replace"]
    return Change(words, after, Undo.EXCHANGES, is_atomic=True, moves_name=True, by_hand=by_hand)


@crossed("import")
def replace_and_drop(shop: Shop) -> Change:
    change = replace_and_keep(shop)
    return replace(change, words=[*change.words, "--drop-replaced"], undo=Undo.BESIDE, drops=True)


@crossed("delete")
def delete(shop: Shop) -> Change:
    words = ["delete", shop.live, "--filter", "id in [2, 3]", *shop.tenant("acme")]
    return Change(words, shop.state.without("acme", 2, 3), Undo.KEEPS_NEWER_ROWS)


@crossed("update")
def update(shop: Shop) -> Change:
    shop.client.add_collection_field("books", "label", DataType.VARCHAR, max_length=20, nullable=True)
    words = ["update", shop.live, "--filter", "id in [2, 3]", "--set", "label=, on sale", *shop.tenant("acme")]
    labelled = {key: f"{shop.state.of('acme')[key]}, on sale" for key in (2, 3)}
    return Change(words, shop.state.adding("acme", labelled), Undo.KEEPS_NEWER_ROWS)


@crossed("update", "partitions")
def update_text(shop: Shop) -> Change:
    """The text is the input of a function, so this writes whole rows."""
    words = ["update", shop.live, "--key", "2", "--key", "3", "--set", "text=revised 7"]
    return Change(words, shop.state.adding("acme", dict.fromkeys((2, 3), "revised 7")), Undo.KEEPS_NEWER_ROWS)


@crossed("drop")
def drop(shop: Shop) -> Change:
    shop.client.drop_alias("live")
    shop.state = replace(shop.state, has_alias=False)
    change = Change(["drop", shop.books], None, Undo.KEEPS_NEWER_ROWS, is_atomic=True, drops=True, repeat="refused")
    return change.repeated_by_hand()


@crossed("drop", "namespaces")
def drop_namespace(shop: Shop) -> Change:
    words, after = ["drop", shop.live, "--namespace", "acme"], shop.state.having("acme", {})
    return Change(words, after, Undo.KEEPS_NEWER_ROWS, is_atomic=True, drops=True, repeat="refused")


@crossed("copy", "namespaces")
def copy_namespace(shop: Shop) -> Change:
    """In all its other forms, `copy` writes only to collections that it has created. It takes no alias."""
    words = ["copy", "--collection", shop.books, "--namespace", "globex", "--as", "acme", "--update", "--yes"]
    return Change(words, shop.state.having("acme", shop.state.of("globex")))


@crossed("models change")
def change_model(shop: Shop) -> Change:
    words, after = ["models", "change", shop.live, "--model", "digits"], replace(shop.state, model="digits")
    return Change(words, after, Undo.KEEPS_NEWER_ROWS, is_atomic=True).repeated_by_hand()


@crossed("models switch", "partitions")
def switch_model(shop: Shop) -> Change:
    change = change_model(shop)
    shop.run(*change.words, "--no-switch")
    return replace(change, words=["models", "switch", shop.live], repeat="opposite").repeated_by_hand()


@crossed("models discard", "namespaces")
def discard_model(shop: Shop) -> Change:
    change_model(shop).run(shop)
    return Change(["models", "discard", shop.live], shop.state, is_atomic=True, repeat="refused").repeated_by_hand()


def make_mistake(shop: Shop) -> State:
    """Changes, deletes and adds a row of `acme`. Returns the state before that."""
    good = shop.state
    shop.put("acme", {2: "a mistake 2", 6: "a mistake 6"})
    shop.remove("acme", 3)
    return good


def back_up(shop: Shop, name: str) -> str:
    path = shop.folder / "backups" / name
    shop.run("backup", "create", path, "--database", shop.database)
    return str(path)


def in_place(words: list, after: State) -> Change:
    return Change(words, after, Undo.EXCHANGES, is_atomic=True, moves_name=True)


@crossed("restore collection")
def restore_collection(shop: Shop) -> Change:
    return in_place(["restore", "collection", shop.live, "--at", moment(shop.client)], make_mistake(shop))


@crossed("restore database", "partitions")
def restore_database(shop: Shop) -> Change:
    return in_place(["restore", "database", shop.database, "--at", moment(shop.client)], make_mistake(shop))


@crossed("restore cluster", "namespaces")
def restore_cluster(shop: Shop) -> Change:
    return in_place(["restore", "cluster", "--from", back_up(shop, "good")], make_mistake(shop))


@crossed("restore rows")
def restore_rows(shop: Shop) -> Change:
    words = ["restore", "rows", shop.live, "--filter", "id < 10", "--at", moment(shop.client), *shop.tenant("acme")]
    good = make_mistake(shop)
    return Change(words, shop.state.adding("acme", good.of("acme")))


@crossed("restore namespace", "namespaces")
def restore_namespace(shop: Shop) -> Change:
    words = ["restore", "namespace", shop.live, "acme", "--at", moment(shop.client)]
    return Change(words, make_mistake(shop), Undo.KEEPS_NEWER_ROWS)


@crossed("restore dropped", "namespaces")
def restore_dropped(shop: Shop) -> Change:
    dropping = drop(shop)
    after = shop.state
    dropping.run(shop)
    return Change(["restore", "dropped", shop.books], after, is_atomic=True, repeat="refused")


@crossed("restore dropped", "partitions")
def restore_partition(shop: Shop) -> Change:
    change = Change(["restore", "dropped", shop.live, "--partition", "globex"], shop.state)
    drop_second_partition(shop)
    shop.state = shop.state.having("globex", {})
    return replace(change, repeat="refused")


@crossed("restore undo")
def undo_replacement(shop: Shop) -> Change:
    change = Change(["restore", "undo", shop.books], shop.state, is_atomic=True, moves_name=True, repeat="refused")
    replace_and_keep(shop).run(shop)
    return replace(change, is_undo=True).repeated_by_hand()
