"""The benchmarks behind the manual's figures, each with the arguments that its page describes."""

from __future__ import annotations

import dataclasses


@dataclasses.dataclass(frozen=True)
class Step:
    """A benchmark. Commands run in the repository, and may have these placeholders:

    `{python}`, `{bin}`, `{drill}` and `{data}` are the programs and the embeddings. `{out}` is a new folder for the
    step's results, `{kept}` one for the rows that this binary has indexed, and `{peers}` one for other engines.
    """

    name: str
    what: str
    command: str
    #: The file of JSON that the command writes in `{out}`. Without one, it calls `figures.record`.
    result: str | None = None
    #: Commands that fill `{kept}` or `{peers}` for the step. They run beside those of other steps.
    loads: tuple[str, ...] = ()


LIMITS = "{python} benches/limits --bin {bin} --scratch {out}"
SERVERS = "{python} benches/servers --bin {bin} --data {data} --out {out} --rounds 5"
ENGINES = SERVERS + " --work {peers}/engines --peers redis,milvus,pgvector,qdrant,zvec,faiss"
RECALL = "{python} benches/recall --bin {bin} --keep {kept}/recall --out {out}"
SETS = ("{data}", "pictures", "words", "sift")
SIFT = RECALL + " --peers none --data sift --rows "
TENANTS = "{python} benches/growth --bin {bin} --data {data} --keep {kept}/tenants --out {out} --defaults --dim 384"

STEPS = {
    step.name: step
    for step in (
        Step(
            "engines",
            "searches and loads beside other engines",
            ENGINES + " --seconds 1 single fields batch limit-100 filter-10 filter-1 throughput",
            "results.json",
        ),
        Step(
            "applications",
            "the calls of retrieval applications, beside pgvector",
            SERVERS + " --work {peers}/engines --applications --peers pgvector",
            "applications.json",
        ),
        Step(
            "recall",
            "recall and its cost on four real sets",
            RECALL + f" --data {','.join(SETS)} cost",
            "figures.json",
            tuple(RECALL + f" --data {name} load" for name in SETS),
        ),
        Step(
            "growth",
            "ten times the rows",
            SIFT + "1000000 growth",
            "figures.json",
            (SIFT + "1000000 load", SIFT + "100000 load"),
        ),
        Step("filters", "kinds of filters", LIMITS + " --data {data} --rows 80000 filter_kinds"),
        Step("inserts", "inserts from Python", "{python} benches/array_inserts.py --bin {bin} --data {data}"),
        Step(
            "bytes", "the bytes of an application's rows", "{python} benches/stored_bytes.py --bin {bin} --data {data}"
        ),
        Step(
            "tenants",
            "one namespace among many",
            TENANTS + " tenants --tenants 1000 100000",
            "tenants.json",
            tuple(TENANTS + f" tenants --tenants {count}" for count in (1_000, 100_000)),
        ),
        Step(
            "neighbour",
            "a busy database beside a quiet one",
            "{python} benches/tenants.py --bin {bin} --loads short long",
        ),
        Step("bucket", "cold and warm searches from a bucket", LIMITS + " cold_search"),
        Step(
            "replicas",
            "searches as replicas are added",
            "{python} benches/scale_out --bin {bin} --data {data} --out {out} --nodes 1 8 --seconds 5 searches",
            "results.json",
        ),
        Step(
            "failover",
            "the loss of one process of a cluster",
            "{drill} run --json {out}/drills.json --repeat 5 kill-primary kill-log-node kill-proxy",
            "drills.json",
        ),
        Step(
            "disasters",
            "the loss of etcd, of all disks, and of the first bucket too",
            "{drill} run --json {out}/drills.json etcd-lost region-lost second-bucket",
            "drills.json",
        ),
        Step("restores", "branches and restores", "{python} benches/recovery.py --bin {bin} branch restore"),
        Step(
            "sites",
            "replication and failover between two sites",
            "tests/e2e/run drills/region_drill.py --rows 200000 --seconds 20 --switchovers 5 --failovers 2 --faults 4"
            " lag switchover failover automatic synchronous",
        ),
    )
}
