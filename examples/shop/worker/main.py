"""Gets each event `file.uploaded`, with its data as the body."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Worker(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        file = json.loads(self.rfile.read(int(self.headers["content-length"])))
        print(f"processed {file['name']}: {file['size']} bytes, SHA-256 {file['sha256']}")
        self.send_response_only(204)
        self.end_headers()


if __name__ == "__main__":
    ThreadingHTTPServer((os.environ.get("HOST", "0.0.0.0"), int(os.environ["PORT"])), Worker).serve_forever()
