"""The function {{name}}. It answers the payload "Ada" with {"hello": "Ada"}."""

import json
import os
import traceback
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def answer(payload):
    """Returns the result of an invocation. The payload and the result are JSON values."""
    return {"hello": payload}


class Handler(BaseHTTPRequestHandler):
    # Keep connections open between invocations, and send each response at once.
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.reply(*respond(body))

    def reply(self, status, body):
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def respond(body):
    """Returns the status and the body of the response. Every status except 2xx means that the invocation failed."""
    try:
        payload = json.loads(body)
    except ValueError as error:
        return 400, to_json({"error": f"the payload is not JSON: {error}"})
    try:
        return 200, to_json(answer(payload))
    except (Exception, SystemExit) as error:
        # Standard error is the function's log.
        traceback.print_exc()
        return 500, to_json({"error": f"{type(error).__name__}: {error}"})


def to_json(value):
    return json.dumps(value).encode()


def server(host, port):
    return ThreadingHTTPServer((host, port), Handler)


if __name__ == "__main__":
    server(os.environ.get("HOST", ""), int(os.environ.get("PORT", "8080"))).serve_forever()
