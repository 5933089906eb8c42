"""Clients for HTTP/1.1 and HTTP/2 that send any request as it is, over TLS, and keep all that they receive."""

import io
import socket
import ssl
from dataclasses import dataclass, field

import h2.config
import h2.connection
import h2.events
import h2.exceptions
from cases import Request

TIMEOUT_SECONDS = 60
CHUNK_BYTES = 10_000


@dataclass
class Response:
    """What a client has received. The status is 0 if there was none."""

    status: int = 0
    reason: str = ""
    headers: list[tuple[str, str]] = field(default_factory=list)
    body: bytes = b""
    trailers: list[tuple[str, str]] = field(default_factory=list)
    is_complete: bool = False


def context(protocol: str) -> ssl.SSLContext:
    settings = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    settings.check_hostname = False
    settings.verify_mode = ssl.CERT_NONE
    settings.set_alpn_protocols([protocol])
    return settings


CONTEXTS = {protocol: context(protocol) for protocol in ("http/1.1", "h2")}


def connect(host: str, port: int, protocol: str) -> ssl.SSLSocket:
    plain = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return CONTEXTS[protocol].wrap_socket(plain, server_hostname=host)


def read_fields(reader: io.BufferedReader) -> list[tuple[str, str]]:
    lines = iter(lambda: reader.readline().rstrip(b"\r\n").decode("latin-1"), "")
    return [(name, value.strip(" \t")) for name, _, value in (line.partition(":") for line in lines)]


def send_http1(host: str, port: int, request: Request) -> Response:
    headers = [("host", host), *request.headers]
    body = request.body or b""
    if request.is_chunked:
        headers.append(("transfer-encoding", "chunked"))
        chunks = [body[start : start + CHUNK_BYTES] for start in range(0, len(body), CHUNK_BYTES)]
        body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks) + b"0\r\n\r\n"
    elif request.body is not None:
        headers.append(("content-length", str(len(body))))
    lines = [f"{request.method} {request.target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers), "", ""]
    response = Response()
    with connect(host, port, "http/1.1") as connection, connection.makefile("rb") as reader:
        try:
            connection.sendall("\r\n".join(lines).encode("latin-1") + body)
            read_http1(reader, request, response)
        except (ValueError, ConnectionError, ssl.SSLError):
            response.is_complete = False
    return response


def read_http1(reader: io.BufferedReader, request: Request, response: Response) -> None:
    while response.status in (0, 100):
        _, status, response.reason = reader.readline().decode("latin-1").rstrip("\r\n").split(" ", 2)
        response.status = int(status)
        response.headers = read_fields(reader)
    headers = {name.lower(): value for name, value in response.headers}
    response.is_complete = True
    if request.method == "HEAD" or response.status in (204, 304):
        return
    if "transfer-encoding" in headers:
        while size := int(reader.readline(), 16):
            response.body += reader.read(size)
            reader.readline()
        response.trailers = read_fields(reader)
    else:
        length = int(headers.get("content-length", -1))
        response.body = reader.read(length)
        response.is_complete = len(response.body) >= length


def send_http2(host: str, port: int, request: Request) -> Response:
    checks = dict.fromkeys(("validate_outbound_headers", "validate_inbound_headers", "normalize_outbound_headers"), False)
    state = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding=None, normalize_inbound_headers=False, **checks))
    headers = [(":method", request.method), (":scheme", "https"), (":authority", host), (":path", request.target), *request.headers]
    if request.body is not None and not request.is_chunked:
        headers.append(("content-length", str(len(request.body))))
    state.initiate_connection()
    state.send_headers(1, [(name.lower().encode(), value.encode("latin-1")) for name, value in headers], end_stream=request.body is None)
    response = Response()
    with connect(host, port, "h2") as connection:
        try:
            exchange_http2(connection, state, request.body, response)
        except (ConnectionError, ssl.SSLError, h2.exceptions.ProtocolError):
            response.is_complete = False
    return response


def exchange_http2(connection: ssl.SSLSocket, state: h2.connection.H2Connection, unsent: bytes | None, response: Response) -> None:
    while True:
        while unsent is not None and (size := min(state.local_flow_control_window(1), CHUNK_BYTES)):
            is_last = len(unsent) <= size
            state.send_data(1, unsent[:size], end_stream=is_last)
            unsent = None if is_last else unsent[size:]
        connection.sendall(state.data_to_send())
        received = connection.recv(1 << 16)
        if not received:
            return
        for event in state.receive_data(received):
            if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                fields = [(bytes(name).decode(), bytes(value).decode("latin-1")) for name, value in event.headers]
                if isinstance(event, h2.events.TrailersReceived):
                    response.trailers = fields
                else:
                    response.status = int(fields[0][1])
                    response.headers = fields[1:]
            elif isinstance(event, h2.events.DataReceived):
                response.body += event.data
                state.acknowledge_received_data(event.flow_controlled_length, 1)
            elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset | h2.events.ConnectionTerminated):
                response.is_complete = isinstance(event, h2.events.StreamEnded)
                return
