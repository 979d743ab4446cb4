"""A collector of traces."""

import queue

import grpc


class Collector(grpc.GenericRpcHandler):
    """Receives each batch of spans as bytes. Names and ids are readable in them."""

    def __init__(self):
        self.batches = queue.SimpleQueue()

    def service(self, handler_call_details):
        assert handler_call_details.method.endswith("TraceService/Export")

        def export(batch: bytes, _context) -> bytes:
            self.batches.put(batch)
            return b""

        return grpc.unary_unary_rpc_method_handler(export)
