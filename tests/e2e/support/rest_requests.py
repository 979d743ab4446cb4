"""A well-formed request for each REST route, because a malformed one is refused before its login is checked."""

PREFIX = "/v2/vectordb/"
PASSWORD = "a-password-of-everybody"
#: Values of the parameters that a route must have.
VALUES = {
    "aliasName": "books",
    "collectionName": "books",
    "data": [[1, 2]],
    "dbName": "default",
    "fieldName": "vector",
    "files": [["a.parquet"]],
    "function": {"name": "f", "type": "BM25", "inputFieldNames": ["a"], "outputFieldNames": ["b"]},
    "functionName": "f",
    "id": [1],
    "indexName": "vector",
    "indexParams": [{"fieldName": "vector", "metricType": "L2"}],
    "jobID": 1,
    "jobId": "1",
    "name": "group",
    "namespaceName": "tenant",
    "newCollectionName": "nooks",
    "newPassword": PASSWORD,
    "objectName": "books",
    "objectType": "Collection",
    "partitionName": "part",
    "partitionNames": ["part"],
    "password": PASSWORD,
    "path": "words.txt",
    "privilege": "Search",
    "privilegeGroupName": "group",
    "replicaNum": 1,
    "resource_groups": {"group": {}},
    "roleName": "somebodys",
    "schema": {"fieldName": "more", "dataType": "Int64", "nullable": True},
    "search": [{"data": [[1, 2]], "annsField": "vector", "limit": 1}],
    "sourceRgName": "a",
    "targetRgName": "b",
    "taskId": "1-1",
    "text": ["some words"],
    "userName": "somebody",
}
#: Further parameters of some routes.
FURTHER = {
    "collections/create": {"dimension": 2},
    "collections/struct_fields/add": {"schema": {"fieldName": "parts", "fields": []}},
    "entities/delete": {"filter": "id in [1]"},
    "entities/insert": {"data": [{"id": 1, "vector": [1, 2]}]},
    "entities/search": {"data": [[1, 2]]},
    "entities/update": {"id": 1, "set": {"note": 1}},
    "entities/upsert": {"data": [{"id": 1, "vector": [1, 2]}]},
    # Without one, it is about all collections of the database.
    "jobs/import/list": {"collectionName": "books"},
}


def valid_requests(document: dict) -> dict[str, dict]:
    """A request for each route, with everything that it must have, as the OpenAPI document says."""
    schemas, made = document["components"]["schemas"], {}
    for path, methods in document["paths"].items():
        [body] = methods["post"]["requestBody"]["content"].values()
        schema = schemas.get(body["schema"].get("$ref", "").rpartition("/")[2], body["schema"])
        route = path.removeprefix(PREFIX)
        made[route] = {name: VALUES[name] for name in schema.get("required", ())} | FURTHER.get(route, {})
    return made
