"""A parameter is applied or refused, and so is a name that is nearly a known one."""

import re

import pytest
from expect import PARAMETER, UNSUPPORTED, refused
from pymilvus import AnnSearchRequest, DataType, Function, FunctionType, RRFRanker
from rest_client import rest as rest

ORIGIN = [[0.0, 0.0]]


@pytest.fixture
def line(client, name):
    """Ten rows, whose distance from the origin is the square of their key. Even ones have the dynamic key `Colour`."""
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("colour", DataType.VARCHAR, max_length=8)
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rows = [{"id": n, "v": [n, 0], "colour": "red"} | ({} if n % 2 else {"Colour": n}) for n in range(10)]
    client.insert(name, rows)
    return name


def keys(rows):
    return [row["id"] for row in rows]


def ranker(*inputs, **params):
    return Function("f", FunctionType.RERANK, list(inputs), params=params)


def test_a_query_without_a_limit_skips_its_offset(client, rest, line):
    assert keys(client.query(line, "id < 10", offset=7)) == [7, 8, 9]
    assert keys(client.query(line, "id < 10", offset=2**62)) == []
    assert keys(rest("entities/query", collectionName=line, filter="id < 10", limit=0, offset=8)) == [8, 9]
    assert keys(client.query(line, "id < 10", ["id", "count(*)"], group_by_fields=["id"], offset=9)) == [9]
    with refused(PARAMETER, "offset"):
        client.query(line, "id < 10", offset=-1)
    with refused(PARAMETER, "offset"):
        client.query(line, "id < 10", ["count(*)"], offset=3)


def test_the_parameters_of_a_search_are_applied_or_refused(client, line):
    def search(params, **options):
        return client.search(line, ORIGIN, limit=4, search_params=params, **options)[0]

    for params, problem in [
        ({"radious": 9}, 'mean "radius"'),
        ({"radius": 9, "rangeFilter": 1}, 'mean "range_filter"'),
        ({"EF": 64}, 'mean "ef"'),
        ({"param": {"radius": 9}}, 'mean "params"'),
        ({"filter": "id > 5"}, "filter: it has no effect"),
        ({"outputFields": ["colour"]}, "outputFields: it has no effect"),
        ({"guarantee_timestamp": 1 << 58}, "guarantee_timestamp: pass it to the call itself"),
        ({"topk": 2}, "topk: given twice"),
        ({"limit": 2}, "limit: it is 2"),
        ({"group_size": 2}, "group_size: it needs group_by_field"),
        ({"group_by_field": "colour", "rank_group_scorer": "sum"}, "needs a ranker"),
        ({"search_iter_last_bound": 1}, "search_iter_last_bound: it needs"),
        ({"element_scope": {"collapse": {"strategy": "max"}}}, "only supported in a hybrid search"),
    ]:
        for placed in (params, {"params": params}):
            with refused(PARAMETER, problem):
                search(placed)
    with refused(PARAMETER, "group_by_fields: it differs from group_by_field"):
        search({}, group_by_field="colour", group_by_fields=["id"])
    with refused(PARAMETER, "offset: given twice"):
        search({"params": {"offset": 1}}, offset=2)

    assert search({"params": {"radius": 5}}).ids == [0, 1, 2]
    assert search({"params": {"offset": 8}}, offset=0).ids == [8, 9]
    rounded = client.search(line, [[0.25, 0]], limit=1, search_params={"round_decimal": 1})
    assert rounded[0].distances == pytest.approx([0.1])
    habits = {"nprobe": 10, "search_k": 10, "drop_ratio_build": 0.2, "index_type": "HNSW", "mine": 1, "limit": 4}
    assert search({"params": habits, "hints": "iterative_filter", "page_retain_order": True}).ids == [0, 1, 2, 3]


def test_the_parameters_of_rankers_and_their_searches_are_applied_or_refused(client, line):
    def hybrid(params, rank, **options):
        return client.hybrid_search(line, [AnnSearchRequest(ORIGIN, "v", params, 4)], rank, limit=4, **options)[0]

    decay = {"reranker": "decay", "function": "exp", "origin": 0, "scale": 1}
    for params, rank, problem in [
        ({"radious": 9}, RRFRanker(), r'requests\[0\].*mean "radius"'),
        ({"round_decimal": 1}, RRFRanker(), "round_decimal applies to the ranked hits"),
        ({}, ranker(reranker="weighted", weights=[1], normScore=True), 'mean "norm_score"'),
        ({}, ranker(reranker="rrf", weights=[1]), "weights: it belongs to the ranker weighted"),
        ({}, ranker("id", **decay, ofset=3), 'mean "offset"'),
        ({}, ranker("id", **decay, filter="id > 5"), "filter: it has no effect"),
    ]:
        with refused(PARAMETER, problem):
            hybrid(params, rank)
    with refused(PARAMETER, 'mean "filter"'):
        client.search(line, ORIGIN, ranker=ranker(reranker="boost", weight=2, fliter="id > 5"))
    assert hybrid({}, RRFRanker(), offset=1).ids == [1, 2, 3]
    assert hybrid({"params": {"offset": 5}}, RRFRanker(), offset=1).ids == [6, 7, 8]


def test_rest_loses_no_parameter(rest, line):
    search = {"data": ORIGIN}
    for route, request, code, problem in [
        ("search", search | {"searchParams": {"params": {"rangeFilter": 1}}}, PARAMETER, 'mean "range_filter"'),
        ("search", search | {"searchParams": {"offset": 1}, "offset": 2}, PARAMETER, "offset: given twice"),
        ("search", search | {"groupSize": 2}, PARAMETER, "needs group_by_field"),
        ("search", search | {"radius": 0}, UNSUPPORTED, "radius"),
        ("query", {"limt": 0}, PARAMETER, 'mean "limit"'),
        ("hybrid_search", {"search": [search], "rerank": {"params": {"weights": [1]}}}, PARAMETER, "weighted"),
        ("hybrid_search", {"search": [search], "rerank": {"params": {"radius": 1}}}, PARAMETER, "each search"),
    ]:
        found, message = rest.refused(f"entities/{route}", collectionName=line, **request)
        assert (found, problem in message) == (code, True), message
    nested = {"params": {"params": {"radius": 5}}}
    assert keys(rest("entities/search", collectionName=line, **search, searchParams=nested)) == [0, 1, 2]


def test_a_dynamic_key_that_differs_from_a_field_in_case_is_written_in_full(client, line):
    for call in [
        lambda key: client.query(line, f"{key} is null"),
        lambda key: client.query(line, "id < 4", [key]),
        lambda key: client.query(line, "id < 4", order_by_fields=[key], limit=4),
        lambda key: client.query(line, "id < 4", [f"sum({key})"]),
        lambda key: client.query(line, "id < 4", ["count(*)"], group_by_fields=[key]),
        lambda key: client.search(line, ORIGIN, group_by_field=key),
        lambda key: client.delete(line, filter=f"{key} is null"),
    ]:
        with refused(PARAMETER, re.escape('did you mean colour? For the dynamic key, write $meta["Colour"]')):
            call("Colour")
        call('$meta["Colour"]')
    assert keys(client.query(line, "other is null")) == [0, 2, 4, 6, 8]


def test_misspelt_parameters_of_indexes_and_fields_are_refused(client, rest, name):
    vector = {"fieldName": "v", "dataType": "FloatVector", "elementTypeParams": {"dim": 2}}
    fields = [{"fieldName": "id", "dataType": "Int64", "isPrimary": True}, vector]
    text = {"fieldName": "t", "dataType": "VarChar", "elementTypeParams": {"max_length": 8, "enableAnalyzer": True}}
    code, message = rest.refused("collections/create", collectionName=name, schema={"fields": [*fields, text]})
    assert (code, 'mean "enable_analyzer"' in message) == (PARAMETER, True), message
    rest("collections/create", collectionName=name, schema={"fields": fields})

    def create_index(index_type, **params):
        index = client.prepare_index_params()
        index.add_index("v", index_type=index_type, **params)
        client.create_index(name, index)

    for index_type, params, meant in [
        ("HNSW", {"params": {"ef_construction": 64}}, "efConstruction"),
        ("HNSW", {"params": {"m": 8}}, "M"),
        ("IVF_FLAT", {"params": {"nlists": 8}}, "nlist"),
        ("FLAT", {"metrictype": "L2"}, "metric_type"),
    ]:
        with refused(PARAMETER, f'mean "{meant}"'):
            create_index(index_type, **params)
    create_index("HNSW_PQ", params={"M": 8, "m": 2, "nlist": 8, "mine": 1})
