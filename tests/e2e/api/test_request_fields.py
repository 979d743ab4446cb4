"""Every field that the pinned pymilvus can send is known, and is read, refused, or listed here.

A field counts as read or refused if the code that handles requests has its name. So a new field that shares its name
with a handled one passes, and the tests of each call have to show what it does.
"""

import re

from pymilvus.grpc_gen import milvus_pb2
from server import PROJECT

HANDLERS = ["roles/proxy", "base/proto", "api/admission", "api/access", "search/ranking"]
WITHOUT_EFFECT = {
    "only Milvus's own nodes use them": "MsgBase.msg_type MsgBase.msgID MsgBase.sourceID MsgBase.targetID "
    "MsgBase.replicateInfo ImportRequest.channel_names",
    "the server chooses the shard of a key": "hash_keys",
    "there are no row policies to skip": "skip_rls",
    "they only set the priority of a load": "load_params PrewarmRequest.priority",
    "there is one filter language": "dsl_type",
    "no parameter takes these kinds, so they are refused as the wrong type": "object_value bytes_value",
    "Milvus has given them up": "not_return_all_meta search_by_primary_keys timetravel row_based",
    "a compaction applies deletes in any case": "l0Compaction",
    "the server uses its own clock": "modified_utc_timestamps local_time",
}


def names_in_handlers() -> set[str]:
    names = set()
    for crate in HANDLERS:
        for file in (PROJECT / "crates" / crate / "src").rglob("*.rs"):
            if "test" not in str(file.relative_to(PROJECT)):
                code = re.sub(r"//.*", "", file.read_text().split("mod tests {")[0])
                names.update(re.findall(r"\w+", code.lower().replace("_", "")))
    return names


def test_no_field_is_dropped_in_silence():
    page = (PROJECT / "docs/reference/compatibility.md").read_text()
    refused_calls = re.findall(r"^\| `(\w+)` \| no ", page, re.MULTILINE)
    protocol = "".join(file.read_text() for file in (PROJECT / "proto/public").glob("*.proto"))
    known = set(re.findall(r"(\w+)\s*=\s*(\d+)", protocol))
    handled = names_in_handlers()
    listed = set(" ".join(WITHOUT_EFFECT.values()).split())
    calls = milvus_pb2.DESCRIPTOR.services_by_name["MilvusService"].methods
    messages = [call.input_type for call in calls if call.name not in refused_calls]
    dropped = []
    for message in messages:
        for field in message.fields:
            name = f"{message.name}.{field.name}"
            if {name, field.name} & listed:
                continue
            if (field.name, str(field.number)) not in known or field.name.lower().replace("_", "") not in handled:
                dropped.append(name)
            elif (inner := field.message_type) and inner not in messages and inner.name != "TypeSchema":
                # A `TypeSchema` describes nested arrays, which are refused as a whole.
                is_map = inner.GetOptions().map_entry
                inner = inner.fields_by_name["value"].message_type if is_map else inner
                messages += [inner] if inner and inner not in messages else []
    assert len(messages) > 150
    assert dropped == []
