"""A server without a framework. It reports the bytes of a request, or sends the response that `x-respond` names."""

import hashlib
import io
import json
import os
import socketserver

from cases import RESPONSES


def read_body(reader: io.BufferedIOBase, headers: dict[str, str]) -> bytes:
    if "transfer-encoding" not in headers:
        return reader.read(int(headers.get("content-length", 0)))
    body = b""
    while size := int(reader.readline(), 16):
        body += reader.read(size)
        reader.readline()
    reader.readline()
    return body


class Handler(socketserver.StreamRequestHandler):
    """Serves one request on each connection."""

    def handle(self) -> None:
        line = self.rfile.readline().decode("latin-1").split()
        if not line:
            return
        fields = []
        while field := self.rfile.readline().rstrip(b"\r\n").decode("latin-1"):
            name, _, value = field.partition(":")
            fields.append((name, value.strip(" \t")))
        headers = {name.lower(): value for name, value in fields}
        digest = hashlib.sha256(read_body(self.rfile, headers)).hexdigest()
        if "x-respond" in headers:
            head, _, body = RESPONSES[headers["x-respond"]].partition(b"\r\n\r\n")
            self.wfile.write(head + b"\r\n\r\n" + (b"" if line[0] == "HEAD" else body))
            return
        report = json.dumps({"method": line[0], "target": line[1], "headers": fields, "body": digest}).encode()
        head = f"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: application/x-report\r\ncontent-length: {len(report)}\r\n\r\n"
        self.wfile.write(head.encode() + report)


socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer.request_queue_size = 128
socketserver.ThreadingTCPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
