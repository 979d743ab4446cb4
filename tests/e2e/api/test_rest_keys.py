"""A key of a REST request works or is refused, and what an answer has can be sent back."""

import pytest
from expect import PARAMETER, UNSUPPORTED
from rest_client import rest as rest
from simple_collection import simple_rows

QUERY = [[0, 1, 0.5, 0]]


def ids(rows):
    return [row["id"] for row in rows]


def test_keys_have_any_case_and_null_is_no_value(client, rest, simple):
    client.create_partition(simple, "p")
    rest("entities/insert", COLLECTIONNAME=simple, Data=simple_rows([1, 2]), partitionName=None)
    rest("entities/insert", collectionName=simple, PartitionName="p", data=simple_rows([3, 4]))
    assert rest("entities/delete", collectionName=simple, PartitionName="p", Filter="id % 2 == 1") == {"deleteCount": 1}
    assert ids(rest("entities/query", collectionName=simple, partitionNames=None, limit=None)) == [1, 2, 4]
    assert ids(rest("entities/get", collectionName=simple, partitionName="p", ID=[1, 4])) == [4]
    part = {"DATA": QUERY, "Limit": 1, "Offset": 1, "filter": None, "outputFields": ["n"]}
    assert ids(rest("entities/hybrid_search", collectionName=simple, Search=[part], rerank=None)) == [2]
    part["Limit"] = 2
    assert ids(rest("entities/hybrid_search", collectionName=simple, search=[part], offset=1)) == [4]
    nearest = ids(rest("entities/search", collectionName=simple, data=QUERY))
    skipping = {"Params": {"offset": 1}}
    assert ids(rest("entities/search", collectionName=simple, data=QUERY, searchParams=skipping)) == nearest[1:]


def test_keys_that_would_be_lost_are_refused(client, rest, simple):
    client.insert(simple, simple_rows(range(3)))
    search = {"data": QUERY}
    for route, request, code, named in [
        ("get", {"id": 1, "orderByFields": ["id:desc"]}, UNSUPPORTED, "orderByFields"),
        ("get", {"id": 1, "GROUPBYFIELDS": ["n"], "outputFields": ["count(*)"]}, UNSUPPORTED, "GROUPBYFIELDS"),
        ("hybrid_search", {"search": [search], "orderByFields": ["id:desc"]}, UNSUPPORTED, "orderByFields"),
        ("search", search | {"searchParams": {"metricType": "HAMMING"}}, PARAMETER, "HAMMING"),
        ("search", search | {"ids": [1]}, PARAMETER, "data and ids"),
        ("hybrid_search", {"search": [search | {"groupingField": "n"}]}, UNSUPPORTED, "search: item 0"),
        ("get", {"id": 1, "filter": "n > 50"}, UNSUPPORTED, "filter"),
        ("delete", {"filter": "id >= 0", "partitionNames": ["p"]}, PARAMETER, 'mean "partitionName"'),
        ("delete", {"filter": "id >= 0", "partition_name": "p"}, PARAMETER, 'mean "partitionName"'),
        ("delete", {"filter": "id >= 0", "limit": 1}, UNSUPPORTED, "limit"),
        ("delete", {"filter": "id >= 0", "id": [1]}, PARAMETER, "filter and id"),
    ]:
        found, message = rest.refused(f"entities/{route}", collectionName=simple, **request)
        assert (found, named in message) == (code, True), message
    assert len(rest("entities/query", collectionName=simple, orderByFields=[], requestId="mine")) == 3
    assert "default" in rest("databases/list", dbName="default")


def test_the_options_of_a_new_collection_take_effect(rest, name):
    create = {"collectionName": name, "dimension": 8}
    assert rest.refused("collections/create", **create, params={"ttlField": "t"})[0] == PARAMETER
    options = {"consistencyLevel": "Strong", "vectorFieldType": "Float16Vector", "properties": {"ttl.seconds": 900}}
    rest("collections/create", **create, **options, autoID=True, params={"ShardsNum": 2})
    found = rest("collections/describe", collectionName=name)
    assert (found["consistencyLevel"], found["shardsNum"], found["autoId"]) == ("Strong", 2, True)
    assert found["fields"][1]["type"] == "Float16Vector"
    assert {"key": "collection.ttl.seconds", "value": "900"} in found["properties"]


FIELDS = [
    {"fieldName": "id", "dataType": "Int64", "isPrimary": True},
    {"fieldName": "n", "dataType": "Int64", "defaultValue": 7},
    {"fieldName": "v", "dataType": "FloatVector", "elementTypeParams": {"dim": 2}},
]


@pytest.mark.parametrize(
    "request_",
    [
        {"dimension": 2, "metricType": "cosinus"},
        {"dimension": 2, "metricType": "HAMMING"},
        {"schema": {"fields": FIELDS}, "indexParams": [{"fieldName": "v", "indexType": "HNSW", "params": {"M": 0}}]},
        {"schema": {"fields": FIELDS}, "indexParams": [{"fieldName": "n"}]},
    ],
)
def test_a_refused_create_leaves_no_collection(rest, name, request_):
    rest.refused("collections/create", collectionName=name, **request_)
    assert rest("collections/has", collectionName=name) == {"has": False}


def test_a_refused_create_leaves_what_was_there(rest, name):
    create = {"collectionName": name, "schema": {"fields": FIELDS}}
    rest("collections/create", **create)
    wrong = [{"fieldName": "v", "indexType": "NO_SUCH_TYPE"}]
    rest.refused("collections/create", **create, indexParams=wrong)
    rest.refused("indexes/create", collectionName=name, indexParams=[{"fieldName": "n"}, *wrong])
    assert rest("indexes/list", collectionName=name) == []


def test_rows_and_descriptions_can_be_sent_back(rest, name):
    def array(element, **params):
        params = {"max_capacity": 4, **params}
        return {
            "fieldName": f"a{element}",
            "dataType": "Array",
            "elementDataType": element,
            "elementTypeParams": params,
        }

    text = {"max_length": 64, "enable_analyzer": True}
    fields = [
        *FIELDS,
        *[array(element) for element in ["Bool", "Int8", "Int64", "Float", "Double"]],
        array("VarChar", max_length=8),
        {"fieldName": "j", "dataType": "JSON"},
        {"fieldName": "t", "dataType": "VarChar", "elementTypeParams": text},
        {"fieldName": "s", "dataType": "SparseFloatVector"},
    ]
    functions = [{"name": "f", "type": "BM25", "inputFieldNames": ["t"], "outputFieldNames": ["s"]}]
    create = {
        "collectionName": name,
        "indexParams": [{"fieldName": "v", "metricType": "L2"}, {"fieldName": "s", "metricType": "BM25"}],
        "params": {"consistencyLevel": "Strong"},
    }
    rest("collections/create", **create, schema={"fields": fields, "functions": functions}, properties={"mine": 1})
    described = rest("collections/describe", collectionName=name)
    rest("collections/drop", collectionName=name)
    schema = {key: described[key] for key in ["fields", "functions"]}
    rest("collections/create", **create, schema=schema, properties=described["properties"])
    again = rest("collections/describe", collectionName=name)
    assert [again[key] == described[key] for key in ["fields", "functions", "properties"]] == [True] * 3

    row = {"id": 1, "v": [1, 2], "aBool": [True], "aInt8": [], "aInt64": [2**62], "aFloat": [0.1], "aDouble": [1e300]}
    row |= {"aVarChar": ["x", ""], "j": {"Data": {"LongData": {"data": [1]}}}, "t": "some text"}
    rest("entities/insert", collectionName=name, data=[row])
    [read] = rest("entities/get", collectionName=name, id=1)
    rest("entities/upsert", collectionName=name, data=[read | {"id": 2}])
    assert rest("entities/get", collectionName=name, id=2) == [read | {"id": 2}]
