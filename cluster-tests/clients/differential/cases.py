"""The generated requests and responses. Texts stand for their bytes in Latin-1."""

import itertools
import random
from dataclasses import dataclass

Headers = tuple[tuple[str, str], ...]


@dataclass(frozen=True)
class Request:
    """A request, whose body is sent without a length if it is chunked."""

    name: str
    method: str = "GET"
    target: str = "/"
    headers: Headers = ()
    body: bytes | None = None
    is_chunked: bool = False


RANDOM = random.Random(96)
NOISE = RANDOM.randbytes(700_000)
# Around the sizes at which a proxy changes from memory to disk or to a stream.
SIZES = [0, 1, 2_000, 16_384, 65_536, 65_537, 200_000, 700_000]
BINARY: Headers = (("content-type", "application/octet-stream"),)
TARGETS = [
    *["/a/b/", "//a//b", "/a/./b", "/a/../b", "/a%2Fb", "/a%20b", "/%C3%A9", "/%E9", "/%25", "/a;b=c", "/a:b@c", "/~a!$&'()*+,="],
    *["/a|b", "/a^b", "/[a]", "/{a}", "/a\\b", "/\xc3\xa9", "/a`b", "/a%", "/a%00b", "/../a", "/" + "a" * 3_000],
    *["/?", "/?a", "/?a=&a=1&a=2", "/?a=%zz", "/?a=b+c%20d", "/?a=/b?c", "/?a[b]=1", "/?a={1}|^`", '/?a="<b>"', "/?a=\xc3\xa9"],
]
HEADERS: dict[str, Headers] = {
    "browser": (("User-Agent", "Mozilla/5.0 (X11)"), ("Accept", "text/html,*/*;q=0.8"), ("Accept-Encoding", "gzip, br")),
    "repeated": (("x-a", "1"), ("x-b", "2"), ("x-a", "3")),
    "empty": (("x-empty", ""),),
    "long": (("x-long", "a" * 7_000),),
    "many": tuple((f"x-{number}", str(number)) for number in range(60)),
    "tab": (("x-tab", "a\tb  c"),),
    "UTF-8": (("x-name", "Zo\xc3\xab"),),
    "Latin-1": (("x-name", "Zo\xeb"),),
    "Latin-1 media type": (("content-type", "text/plain; name=Zo\xeb"),),
    "underscore": (("x_name", "1"),),
    "cookie": (("cookie", 'a=1; b="2 3"'),),
    "two cookies": (("cookie", "a=1"), ("cookie", "b=2")),
    "basic": (("authorization", "Basic YWRhOnB3"),),
    "bearer": (("authorization", "Bearer abc.def"),),
    "conditions": (("if-none-match", 'W/"a", "b"'), ("if-modified-since", "Sun, 06 Nov 1994 08:49:37 GMT")),
    "range": (("range", "bytes=0-9"), ("if-range", '"a"')),
    "CORS": (("origin", "https://a.example"), ("access-control-request-method", "PUT")),
    "trace": (("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"), ("tracestate", "a=1")),
    "events": (("event", "a.b"), ("space", "other"), ("ce-specversion", "1.0"), ("ce-type", "a.b")),
    "forged address": (("x-forwarded-for", "192.0.2.1"), ("x-real-ip", "192.0.2.1"), ("x-forwarded-proto", "http")),
    "forged port": (("x-forwarded-port", "1"), ("forwarded", "for=192.0.2.1")),
    "forged identity": (("x-hearth-authorization", "{}"),),
    "hop-by-hop": (("te", "trailers"), ("proxy-authorization", "Basic YQ==")),
    "connection option": (("connection", "x-private"), ("x-private", "1")),
    "other upgrade": (("connection", "upgrade"), ("upgrade", "other/1")),
}
FORM = b'--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n1\r\n--b\r\nContent-Disposition: form-data; name="f"; filename="f"\r\n\r\n'
BODIES = {
    "application/json": b'{"order": 1}',
    "application/x-www-form-urlencoded": b"a=1&b=%C3%A9",
    "multipart/form-data; boundary=b": FORM + NOISE[:100_000] + b"\r\n--b--\r\n",
    "text/plain; charset=utf-8": "Zoë".encode(),
}


def requests() -> list[Request]:
    """Returns the requests that each server reports."""
    methods = ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND", "TRACE"]
    all_requests = [Request(f"method {method}", method) for method in methods]
    all_requests += [Request(f"target {target[:20]}", target=target) for target in TARGETS]
    all_requests += [Request(f"headers {name}", headers=headers) for name, headers in HEADERS.items()]
    for is_chunked in (False, True):
        framing = "chunked" if is_chunked else "sized"
        bodies = [(f"{size} bytes", "PUT", BINARY, NOISE[:size]) for size in SIZES]
        bodies += [(media_type, "POST", (("content-type", media_type),), body) for media_type, body in BODIES.items()]
        bodies += [
            ("empty", "POST", (), b""),
            ("GET", "GET", BINARY, b"a"),
            ("expect", "POST", (*BINARY, ("expect", "100-continue")), NOISE[:70_000]),
            ("invalid gzip", "POST", (*BINARY, ("content-encoding", "gzip")), b"a"),
        ]
        all_requests += [Request(f"{framing} {name}", method, "/", headers, body, is_chunked) for name, method, headers, body in bodies]
    plain_headers = [HEADERS[name] for name in ("browser", "repeated", "UTF-8", "cookie", "bearer", "range", "trace", "events")]
    for number in range(25):
        headers = BINARY + tuple(itertools.chain(*RANDOM.sample(plain_headers, 3)))
        body = NOISE[: RANDOM.choice(SIZES[:-1]) + RANDOM.randrange(3)]
        method = RANDOM.choice(methods[1:5])
        all_requests.append(Request(f"mixed {number}", method, RANDOM.choice(TARGETS[:7]), headers, body, RANDOM.random() < 0.5))
    return all_requests


def response(*headers: str, status: str = "HTTP/1.1 200 OK", body: bytes = b"body", framing: str = "sized") -> bytes:
    lines = [status, "Connection: close", *headers]
    if framing == "sized":
        lines.append(f"Content-Length: {len(body)}")
    elif framing == "chunked":
        lines.append("Transfer-Encoding: chunked")
        chunks = [body[start : start + 9_000] for start in range(0, len(body), 9_000)]
        body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks) + b"0\r\n\r\n"
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + body


TEXT = "Content-Type: text/plain"
STATUSES = ["201 Created", "206 Partial Content", "301 Moved Permanently", "308 Permanent Redirect", "401 Unauthorized"]
STATUSES += ["404 Not Found", "429 Too Many Requests", "500 Internal Server Error", "503 Service Unavailable", "200 Fine", "599 Odd"]
RESPONSE_HEADERS = {
    "cookies": ["Set-Cookie: a=1; HttpOnly", "Set-Cookie: b=2; Expires=Sun, 06 Nov 2094 08:49:37 GMT"],
    "repeated": ["Vary: Cookie", "X-A: 1", "Vary: Origin"],
    "caching": ['ETag: "a"', "Cache-Control: max-age=1", "Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT"],
    "relative location": ["Location: ../a?b=c"],
    "empty": ["X-Empty:"],
    "UTF-8": ['Content-Disposition: attachment; filename="Zo\xc3\xab"'],
    "Latin-1": ["X-Name: Zo\xeb"],
    "long": ["X-Long: " + "a" * 3_000],
    "many": [f"X-{number}: {number}" for number in range(150)],
    "encoding": ["Content-Encoding: br"],
    "timing": ["Server-Timing: db;dur=1", "RateLimit-Limit: 5"],
    "date": ["Date: Sun, 06 Nov 1994 08:49:37 GMT"],
    "server": ["Server: own"],
    "identity": ["X-Hearth-Node: forged"],
    "hop-by-hop": ["Keep-Alive: timeout=5", "Proxy-Authenticate: Basic"],
    "accel": ["X-Accel-Buffering: no"],
    "accel redirect": ["X-Accel-Redirect: /file"],
    "control byte": ["X-Name: a\x01b"],
    "no colon": ["nonsense"],
}
RESPONSES = {
    **{f"status {status}": response(TEXT, status=f"HTTP/1.1 {status}") for status in STATUSES},
    **{
        f"status {status}": response(status=f"HTTP/1.1 {status}", body=b"", framing="") for status in ("204 No Content", "304 Not Modified")
    },
    **{
        f"{framing} {size}": response(TEXT, body=NOISE[:size], framing=framing)
        for framing in ("sized", "chunked", "closed")
        for size in SIZES
    },
    **{f"headers {name}": response(TEXT, *headers) for name, headers in RESPONSE_HEADERS.items()},
    **{f"untyped {name}": response(*RESPONSE_HEADERS[name]) for name in ("cookies", "date", "timing")},
    "Latin-1 media type": response("Content-Type: text/plain; name=Zo\xeb"),
    "two media types": response(TEXT, "Content-Type: text/html"),
    "HTTP/1.0": response(TEXT, status="HTTP/1.0 200 OK", framing="closed"),
    "trailers": response(TEXT, framing="chunked").removesuffix(b"\r\n") + b"X-Sum: 1\r\n\r\n",
    "truncated large": response(TEXT, body=NOISE)[:-1],
    "truncated chunked": response(TEXT, body=NOISE, framing="chunked")[:-5],
    "truncated small": response(TEXT)[:-1],
    "invalid identity coding": response(TEXT, "Transfer-Encoding: identity", framing="closed"),
    "invalid chunked twice": response(TEXT, "Transfer-Encoding: chunked", framing="chunked"),
    "invalid chunked in HTTP/1.0": response(TEXT, status="HTTP/1.0 200 OK", framing="chunked"),
}


def of_server(server: str) -> list[Request]:
    """Returns all requests for one of the servers."""
    if server != "raw":
        return requests() + [Request(f"view {name}", target=f"/view/{name}") for name in ("redirect", "cookies", "stream", "error")]
    named = [("GET", name) for name in RESPONSES] + [("HEAD", name) for name in ("sized 0", "sized 200000", "chunked 1", "headers cookies")]
    return requests() + [Request(f"response {name} to {method}", method, headers=(("x-respond", name),)) for method, name in named]
