"""Serves moto's S3 at the port in the first argument.

`moto.server` lists the folders of all AWS services for each request to find the right one. That takes about as much
CPU time as the request itself.
"""

import io
import os
import sys
import threading

from moto.moto_server.werkzeug_app import MotoRequestHandler, create_backend_app
from werkzeug.serving import run_simple
from werkzeug.wsgi import get_input_stream


def main(port: str) -> None:
    """Serves until it is killed."""
    os.environ["MOTO_PORT"] = port
    s3, control = create_backend_app("s3"), create_backend_app("moto_api")
    # Requests to S3 are atomic. Moto has no locks, so two conditional puts of one name could both succeed.
    one_at_a_time = threading.Lock()

    def dispatch(environ, start_response):
        app = control if environ["PATH_INFO"].startswith("/moto-api") else s3
        # Outside of the lock, so that a paused client stops no other.
        environ["wsgi.input"] = io.BytesIO(get_input_stream(environ).read())
        with one_at_a_time:
            return app(environ, start_response)

    run_simple("127.0.0.1", int(port), dispatch, threaded=True, request_handler=MotoRequestHandler)


if __name__ == "__main__":
    main(sys.argv[1])
