"""Starts Holdfast servers from Python, and makes the calls that pymilvus lacks."""

from holdfast.admin import Admin
from holdfast.arrays import insert, upsert
from holdfast.binary import path_of_binary
from holdfast.errors import AdminError, IncompleteError, WriteError
from holdfast.milvus_lite import replace_milvus_lite
from holdfast.searches import Hits, search
from holdfast.server import Server, ServerError
from holdfast.updates import Updated, update

__all__ = [
    "Admin",
    "AdminError",
    "Hits",
    "IncompleteError",
    "Server",
    "ServerError",
    "Updated",
    "WriteError",
    "insert",
    "path_of_binary",
    "replace_milvus_lite",
    "search",
    "update",
    "upsert",
]
