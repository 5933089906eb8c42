"""Stand-ins for the images of OpenFaaS and Knative, by their contracts.

usage: other_platforms.py watchdog|knative

`watchdog` listens at once and responds with 500 until its program is up, as of-watchdog does. `knative` is ready when it listens.
"""

import hashlib
import http.server
import os
import sys
import time

READY_AT = time.monotonic() + (3 if sys.argv[1] == "watchdog" else 0)


class Handler(http.server.BaseHTTPRequestHandler):
    """Describes each request, and has nothing at `/missing`."""

    def do_POST(self) -> None:
        digest = hashlib.sha256(self.rfile.read(int(self.headers.get("content-length", 0)))).hexdigest()
        body = f"{self.command} {self.path} {self.headers['ce-type']} {digest}".encode()
        is_ready = time.monotonic() >= READY_AT
        self.send_response(500 if not is_ready else 404 if self.path == "/missing" else 200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        self.do_POST()


http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
