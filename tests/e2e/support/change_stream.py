"""A copy of a collection that is kept by applying the output of `holdfast changes`."""

import json

from backups import Operator


class Copy:
    """What another system makes of the changes of a collection."""

    def __init__(self, name, *login):
        self.name, self.login = name, login
        self.lines, self.inserts = [], {}

    def read(self, server, *words, cursor=None) -> list[dict]:
        """Reads up to the present, from the last cursor if there is one. Returns the changes."""
        cursor = cursor or (self.lines and self.lines[-1]["cursor"])
        begin = ("--cursor", cursor) if cursor else ()
        output = Operator(server, None).run("changes", self.name, *begin, *self.login, *words)
        lines = [json.loads(line) for line in output.splitlines()]
        for line in lines:
            self.apply(line)
        return [line for line in lines if line["op"] != "cursor"]

    def apply(self, line):
        self.lines.append(line)
        match line["op"]:
            case "insert":
                self.inserts[line["key"]] = line
            case "delete":
                self.inserts.pop(line["key"], None)
            case "truncate":
                self.inserts = {k: v for k, v in self.inserts.items() if v["shard"] != line["shard"]}
            case "definition":
                partitions = line["definition"]["partitions"]
                self.inserts = {k: v for k, v in self.inserts.items() if v["partition"] in partitions}

    @property
    def rows(self) -> list[dict]:
        return [self.inserts[key]["row"] for key in sorted(self.inserts)]
