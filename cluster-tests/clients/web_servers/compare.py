"""Sends the same exchanges to one application through nginx, through the node that runs it, and through a node that forwards.
That node is asked by a route and by the domain DOMAIN.

usage: compare.py NGINX_PORT LOCAL_PORT FORWARDED_PORT

Prints a line for each exchange whose status or body differs, and fails if a visitor after it gets an error or another process.
"""

import http.client
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor

JSON = "content-type: application/json"
LARGE = bytes(range(256)) * 16_000
# The servers close a connection that is idle for one second.
IDLE_SECONDS = 1
DOMAIN = "web.localhost"


def connect(server, line, headers):
    host, port = server
    client = socket.create_connection(("127.0.0.1", port), 30)
    client.sendall("\r\n".join([f"{line} HTTP/1.1", f"host: {host}", *headers, "", ""]).encode("latin-1"))
    return client


def receive(client, line):
    with client, http.client.HTTPResponse(client, method=line.split()[0]) as response:
        try:
            response.begin()
            return response.status, response.read()
        except (http.client.IncompleteRead, ConnectionError):
            return "broken off", b""


def request(line, *headers, body=None, pieces=(), pause=0.0):
    """An exchange whose body is sent at once, or in pieces with pauses."""
    if body is not None:
        headers, pieces = (*headers, f"content-length: {len(body)}"), [body]

    def exchange(server):
        client = connect(server, line, headers)
        for piece in pieces:
            time.sleep(pause)
            client.sendall(piece)
        return receive(client, line)

    return exchange


def leave(line, *headers, sent=b"", read=0, after=0.0):
    """An exchange whose caller closes the connection early."""

    def exchange(server):
        with connect(server, line, headers) as client, client.makefile("rb") as reader:
            client.sendall(sent)
            time.sleep(after)
            return reader.read(read)[:12]

    return exchange


def after_idle(exchange):
    def delayed(server):
        time.sleep(IDLE_SECONDS)
        return exchange(server)

    return delayed


def at_once(exchange, count):
    def concurrent(server):
        with ThreadPoolExecutor(count) as pool:
            return list(pool.map(exchange, [server] * count))

    return concurrent


EXCHANGES = {
    "GET": request("GET /digest"),
    "POST": request("POST /digest", body=b"text"),
    "PUT": request("PUT /digest", body=b"text"),
    "PATCH": request("PATCH /digest", body=b"text"),
    "DELETE": request("DELETE /digest"),
    "HEAD": request("HEAD /file"),
    "unknown path": request("GET /nowhere"),
    "no content": request("GET /status?code=204"),
    "not modified": request("GET /status?code=304"),
    "redirect after POST": request("POST /status?code=303", body=b"a=1"),
    "status 503": request("GET /status?code=503"),
    "exception in GET": request("GET /raise"),
    "exception in POST": request("POST /raise", body=b"text"),
    "exception during a stream": request("GET /stream?count=3&cut=1"),
    "401 before a small body": request("POST /status?code=401", body=LARGE[:20_000]),
    "413 before a large body": request("POST /status?code=413", body=LARGE[:200_000]),
    "200 before a small body": request("POST /status?code=200", body=LARGE[:20_000]),
    "200 before a large body": request("POST /status?code=200", body=LARGE[:200_000]),
    "caller leaves before the response": leave("GET /slow", after=0.1),
    "caller leaves during a stream": leave("GET /stream?count=50", read=12),
    "caller leaves during a download": leave("GET /file", read=100_000),
    "caller leaves during an upload": leave("POST /digest", "content-length: 100", sent=b"half"),
    "first bytes": request("GET /file", "range: bytes=0-99"),
    "last bytes": request("GET /file", "range: bytes=-100"),
    "rest of a file": request("GET /file", "range: bytes=1000000-"),
    "range beyond the end": request("GET /file", "range: bytes=900000000-"),
    "large download": request("GET /file"),
    "large upload": request("POST /digest", body=LARGE),
    "slow upload": request("POST /digest", "content-length: 5000", pieces=[LARGE[:1000]] * 5, pause=0.1),
    "chunked upload": request("POST /digest", "transfer-encoding: chunked", pieces=[b"2\r\nab\r\n", b"1\r\nc\r\n0\r\n\r\n"]),
    "upload with Expect": request("POST /digest", "expect: 100-continue", body=b"text", pause=0.1),
    "upload in an unknown coding": request("POST /digest", JSON, "content-encoding: br", body=b"\x01\x02"),
    "slow response": request("GET /slow"),
    "stream": request("GET /stream?count=5"),
    "JSON": request("POST /json", JSON, body=b'{"a":1}'),
    "JSON with a byte order mark": request("POST /json", JSON, body=b'\xef\xbb\xbf{"a":1}'),
    "JSON with NaN": request("POST /json", JSON, body=b'{"a":NaN}'),
    "JSON in Latin-1": request("POST /digest", f"{JSON}; charset=iso-8859-1", body=b'"caf\xe9"'),
    "malformed JSON": request("POST /json", JSON, body=b"{"),
    "quotes in a query": request('GET /query?q={"a":"<b>"}'),
    "escapes in a query": request("GET /query?q=a%20b+%C3%A9%25"),
    "Authorization": request("GET /header?name=authorization", "authorization: Basic YWRhOnB3"),
    "cookies": request("GET /header?name=cookie", "cookie: a=1; b=2"),
    "CloudEvent": request("POST /digest", "ce-specversion: 1.0", "ce-type: a.b", "ce-id: 1", "ce-source: /s", body=b"text"),
    "GET as the server closes its idle connection": after_idle(request("GET /digest")),
    "POST as the server closes its idle connection": after_idle(request("POST /digest", body=b"text")),
    "eight at once": at_once(request("GET /slow"), 8),
}


def visit(server):
    """Runs all exchanges. Each is followed by a POST, which no proxy repeats."""
    process = request("POST /pid", body=b"")
    first, results = process(server), {}
    assert first[0] == 200, first
    for name, exchange in EXCHANGES.items():
        results[name] = exchange(server)
        following = process(server)
        assert following == first, f"{server}, after {name}: {following}, expected {first}"
    return first, results


def main():
    nginx, local, forwarded = (("localhost", int(port)) for port in sys.argv[1:])
    with ThreadPoolExecutor() as pool:
        expected = pool.submit(visit, nginx)
        # One after the other, or the instance's connections would never be idle.
        (process, through_local), (same_process, through_peer) = visit(local), visit(forwarded)
        domain_process, through_domain = visit((DOMAIN, forwarded[1]))
    assert process == same_process == domain_process, "the second node has an instance of its own"
    for name, result in expected.result()[1].items():
        if name[:3].isdigit() and result[0] == 502:
            # nginx loses an early response if the server closes while nginx still sends the body. The node must not.
            result = int(name[:3]), b""
        for route, other in (("local", through_local[name]), ("forwarded", through_peer[name]), ("domain", through_domain[name])):
            # Each proxy has its own text for a 502.
            if other != result and not other[0] == result[0] == 502:
                print(f"{name}, {route}: nginx {result[0]}, node {other[0]}")
                print(f"{name}, {route}: {result!r:.300} and {other!r:.300}", file=sys.stderr)
    print(f"{len(EXCHANGES)} exchanges")


main()
