"""Compares how fast several Holdfast binaries store rows, and how much CPU time each row costs them.

    pip install -r tests/requirements.txt
    python benches/inserts.py --bin before=PATH --bin after=PATH

Each binary runs as a standalone server and as a cluster with one process per role, all on this machine. Their
measurements alternate (`--rounds`), so that load from other programs affects all. Every figure is the median of the
rounds. Trust the ratios more than the absolute figures.

The requests are encoded once and sent again and again, with several under way at a time. So the client costs little,
and the CPU time is that of the servers: user and system time of their processes, as the kernel counts it.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import dataclasses
import os
import platform
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
from pymilvus import DataType, MilvusClient
from pymilvus.grpc_gen import milvus_pb2, schema_pb2

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/e2e/support"))

from build_kind import require_release_build
from cluster import Cluster
from server import Server, cpu_seconds

COLLECTION = "inserts"
INSERT = "/milvus.proto.milvus.MilvusService/Insert"
TEXT_BYTES = 32
#: One process per role, so that the CPU time of each role is known. A log needs three log-nodes.
LAYOUT = (
    *(("log", zone, "log-node") for zone in (1, 2, 3)),
    ("coordinator", 1, "coordinator"),
    ("stream", 1, "stream-node"),
    ("query", 1, "query-node"),
    ("worker", 1, "worker"),
    ("proxy", 1, "proxy"),
)


@dataclasses.dataclass(frozen=True)
class Load:
    """What is sent: so many requests of so many rows, with this many under way at a time."""

    rows: int
    requests: int
    clients: int


@dataclasses.dataclass
class Engine:
    """A running server or cluster, and its measurements."""

    name: str
    kind: str
    uri: str
    processes: dict[str, list[int]]
    rows_per_second: dict[Load, list[float]] = dataclasses.field(default_factory=dict)
    #: CPU time per row in microseconds, by role.
    cost: dict[tuple[Load, str], list[float]] = dataclasses.field(default_factory=dict)


# ---- servers -------------------------------------------------------------------------------------------


@contextlib.contextmanager
def binary(path: Path) -> Iterator[None]:
    """Starts servers from this binary."""
    before = os.environ.get("HOLDFAST_BIN")
    os.environ["HOLDFAST_BIN"] = str(path)
    try:
        yield
    finally:
        os.environ.pop("HOLDFAST_BIN")
        if before is not None:
            os.environ["HOLDFAST_BIN"] = before


@contextlib.contextmanager
def standalone(name: str, path: Path, folder: Path) -> Iterator[Engine]:
    """Runs a standalone server."""
    server = Server(folder / name, folder / f"{name}.log")
    with binary(path):
        server.start()
    try:
        yield Engine(name, "standalone", server.uri, {"all": [server.process.pid]})
    finally:
        server.stop()


@contextlib.contextmanager
def cluster(name: str, path: Path, folder: Path) -> Iterator[Engine]:
    """Runs a cluster."""
    place = folder / f"{name}-cluster"
    place.mkdir()
    running = Cluster(place, LAYOUT)
    try:
        with binary(path):
            running.start()
        roles = ("proxy", "stream-node", "log-node")
        processes = {role: [node.process.pid for node in running.with_role(role)] for role in roles}
        processes["all"] = [node.process.pid for node in running.nodes]
        yield Engine(name, "cluster", running.with_role("proxy")[0].uri, processes)
    finally:
        running.stop()


def total_cpu_seconds(pids: list[int]) -> float:
    """User and system time of these processes."""
    return sum(map(cpu_seconds, pids))


# ---- the load ------------------------------------------------------------------------------------------


def request(rows: int, dim: int) -> bytes:
    """An insert of random rows. The server makes the keys, so that it can be sent any number of times."""
    chance = random.Random(rows)
    columns = [
        schema_pb2.FieldData(
            field_name="vector",
            type=DataType.FLOAT_VECTOR,
            vectors=schema_pb2.VectorField(
                dim=dim,
                float_vector=schema_pb2.FloatArray(data=[chance.random() for _ in range(rows * dim)]),
            ),
        ),
        schema_pb2.FieldData(
            field_name="number",
            type=DataType.INT64,
            scalars=schema_pb2.ScalarField(long_data=schema_pb2.LongArray(data=range(rows))),
        ),
        schema_pb2.FieldData(
            field_name="text",
            type=DataType.VARCHAR,
            scalars=schema_pb2.ScalarField(
                string_data=schema_pb2.StringArray(data=[f"{i:0{TEXT_BYTES}}" for i in range(rows)])
            ),
        ),
    ]
    message = milvus_pb2.InsertRequest(collection_name=COLLECTION, fields_data=columns, num_rows=rows)
    return message.SerializeToString()


def create(client: MilvusClient, dim: int) -> None:
    """Creates the collection with one shard, so that all writes go through one log."""
    schema = client.create_schema(auto_id=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=dim)
    schema.add_field("number", DataType.INT64)
    schema.add_field("text", DataType.VARCHAR, max_length=TEXT_BYTES)
    client.create_collection(COLLECTION, schema=schema, num_shards=1)


async def send(address: str, load: Load, body: bytes) -> float:
    """Sends all requests. Returns the seconds that it took."""
    options = [("grpc.max_send_message_length", -1)]
    async with grpc.aio.insecure_channel(address, options=options) as channel:
        insert = channel.unary_unary(INSERT, response_deserializer=milvus_pb2.MutationResult.FromString)
        left = iter(range(load.requests))

        async def client() -> None:
            for _ in left:
                answer = await insert(body)
                if answer.status.code or answer.insert_cnt != load.rows:
                    raise RuntimeError(f"the insert was refused: {answer.status}")

        await channel.channel_ready()
        began = time.perf_counter()
        await asyncio.gather(*(client() for _ in range(load.clients)))
        return time.perf_counter() - began


def measure(engine: Engine, load: Load, body: bytes, dim: int) -> None:
    """Stores the rows in a new collection."""
    client = MilvusClient(engine.uri)
    create(client, dim)
    before = {role: total_cpu_seconds(pids) for role, pids in engine.processes.items()}
    seconds = asyncio.run(send(engine.uri.removeprefix("http://"), load, body))
    rows = load.rows * load.requests
    for role, pids in engine.processes.items():
        spent = total_cpu_seconds(pids) - before[role]
        engine.cost.setdefault((load, role), []).append(spent / rows * 1e6)
    engine.rows_per_second.setdefault(load, []).append(rows / seconds)
    client.drop_collection(COLLECTION)
    client.close()


# ---- the run -------------------------------------------------------------------------------------------


def report(engines: list[Engine], loads: list[Load]) -> str:
    """A table with one column per binary."""
    names = [engine.name for engine in engines]
    out = [f"| {engines[0].kind} | {' | '.join(names)} | ratio |", "|---|" + "---:|" * (len(names) + 1)]
    for load in loads:
        title = f"{load.rows} rows per request, {load.clients} clients"
        rates = [statistics.median(engine.rows_per_second[load]) for engine in engines]
        cells = " | ".join(f"{rate:,.0f}" for rate in rates)
        out.append(f"| {title}: rows/s | {cells} | {rates[-1] / rates[0]:.2f} |")
        for role in engines[0].processes:
            costs = [statistics.median(engine.cost[load, role]) for engine in engines]
            cells = " | ".join(f"{cost:.2f}" for cost in costs)
            what = "CPU time per row" if role == "all" else f"of which {role}"
            out.append(f"| {title}: {what}, us | {cells} | {costs[-1] / costs[0]:.2f} |")
    return "\n".join(out)


def run(options: argparse.Namespace) -> None:
    """Measures every binary as a standalone server, then as a cluster."""
    loads = [Load(rows, max(options.rows // rows, options.clients), options.clients) for rows in options.batch]
    bodies = {load: request(load.rows, options.dim) for load in loads}
    print(
        f"{platform.machine()}, {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f} before; {options.dim} dimensions"
    )
    for start in [kind for kind in (standalone, cluster) if kind.__name__ in options.kind]:
        with contextlib.ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="inserts-", dir=options.scratch)))
            engines = [stack.enter_context(start(name, path, folder)) for name, path in options.bin]
            for turn in range(options.rounds):
                for load in loads:
                    # The order changes, so that neither binary always comes first.
                    for engine in engines if turn % 2 == 0 else engines[::-1]:
                        measure(engine, load, bodies[load], options.dim)
            print(f"\n{report(engines, loads)}", flush=True)


def named(text: str) -> tuple[str, Path]:
    """NAME=PATH of a binary."""
    name, _, path = text.partition("=")
    if not name or not Path(path).is_file():
        raise argparse.ArgumentTypeError(f"{text} is not NAME=PATH of a binary")
    require_release_build(Path(path))
    return name, Path(path).resolve()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", type=named, action="append", required=True, metavar="NAME=PATH")
    parser.add_argument("--kind", nargs="+", choices=("standalone", "cluster"), default=("standalone", "cluster"))
    parser.add_argument("--rounds", type=int, default=5, help="times that everything is measured")
    parser.add_argument("--rows", type=int, default=100_000, help="rows of each measurement")
    parser.add_argument("--batch", type=int, nargs="+", default=(1_000, 20), help="rows of each request")
    parser.add_argument("--clients", type=int, default=8, help="requests that are under way at the same time")
    parser.add_argument("--dim", type=int, default=128, help="dimensions of the vectors")
    parser.add_argument("--scratch", type=Path, help="where the servers keep their data (a temporary folder)")
    run(parser.parse_args())


if __name__ == "__main__":
    main()
