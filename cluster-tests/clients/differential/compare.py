"""Sends the generated cases to one server through nginx, a local domain and a forwarded one, over HTTP/1.1 and HTTP/2.

usage: compare.py SERVER TABLE NGINX_PORT LOCAL_PORT FORWARDED_PORT

Compares all that the server and the client received. Fails if a difference has no rule, or if the rules are not those of the
Markdown file TABLE. Prints how often each rule applied.
"""

import collections
import json
import re
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from cases import Request, of_server
from clients import Response, send_http1, send_http2

HOST = "web.localhost"
# Each proxy frames a message for its own connections.
CONNECTION_HEADERS = {"connection", "keep-alive", "transfer-encoding"}

# A difference is the text "PROTOCOL, CASE: WHAT: NGINX | HEARTH". Each rule is a pattern for it, and a row of the table.
RULES = {
    "Added headers": r"(request header (forwarded|x-forwarded-host|x-hearth-invocation)|response header x-hearth-invocation): None \|",
    "Forged headers": r"headers forged (address|port): request (header (x-forwarded-|forwarded)|parsed)|header x-hearth-[\w-]+: .* None$",
    "Connection headers": r"header (proxy-authorization|proxy-authenticate|x-private): .* None$",
    "Underscores": r"request header x_name: None \|",
    "Header names": r"(request|response) names: ",
    "Length": r"header content-length: (None \| \['\d+'\]|\['0'\] \| None)",
    "Server": r"response header server: \['nginx",
    "Reason phrase": r"response status (200 Fine|599 Odd) to GET: reason: ",
    "Unusual requests": r"(method TRACE|target /\.\./a|target /a%00b|target /a%): outcome: '40[05]' \|",
    "Unescaped characters": r"""target /(\?a="<b>"|a`b): (request target: |outcome: '200' \| 'broken off')""",
    "Other upgrades": r"request header upgrade: .* None$",
    "X-Accel-Redirect": r"response headers accel redirect to GET: |response header x-accel-buffering: None \|",
    "Invalid responses": r"response (invalid .*|truncated small|headers (control byte|no colon)) to GET: outcome: .* '502'$",
}


def compare_headers(side: str, expected: list[Any], actual: list[Any]) -> Iterator[tuple[str, object, object]]:
    """Compares the values of each name. The order of different names has no meaning."""
    values: list[dict[str, list[str]]] = [collections.defaultdict(list), collections.defaultdict(list)]
    for by_name, headers in zip(values, (expected, actual), strict=True):
        for name, value in headers:
            # Two responses are rarely from the same second.
            is_recent_date = name.lower() == "date" and "1994" not in value
            by_name[name.lower()].append("now" if is_recent_date else value)
    for name in sorted({*values[0], *values[1]} - CONNECTION_HEADERS):
        yield f"{side} header {name}", values[0].get(name), values[1].get(name)
    spellings = {name.lower(): name for name, _ in actual}
    yield (
        f"{side} names",
        "same case",
        "lower case" if any(spellings.get(name.lower(), name) != name for name, _ in expected) else "same case",
    )


def report_of(response: Response) -> dict[str, Any] | None:
    is_report = response.is_complete and any(value == "application/x-report" for _, value in response.headers)
    return json.loads(response.body) if is_report else None


def compare(expected: Response, actual: Response) -> Iterator[tuple[str, object, object]]:
    """Yields each aspect of an exchange, with nginx's value and Hearth's."""
    outcomes = [str(response.status) if response.is_complete else "broken off" for response in (expected, actual)]
    yield "outcome", *outcomes
    is_own_error = expected.body.startswith(b"<html>\r\n<head><title>") and b"nginx" in expected.body
    if outcomes[0] != outcomes[1] or not expected.is_complete or is_own_error:
        return
    yield "reason", expected.reason, actual.reason
    yield "trailers", expected.trailers, actual.trailers
    headers = [expected.headers, actual.headers]
    sent, received = report_of(expected), report_of(actual)
    if sent and received:
        yield from compare_headers("request", sent.pop("headers"), received.pop("headers"))
        yield from ((f"request {aspect}", sent[aspect], received[aspect]) for aspect in sent)
        headers = [[(name, value) for name, value in fields if name.lower() != "content-length"] for fields in headers]
    else:
        yield "response body", expected.body, actual.body
    yield from compare_headers("response", *headers)


def differences(ports: list[int], request: Request) -> list[str]:
    found = []
    for protocol, send in (("HTTP/1.1", send_http1), ("HTTP/2", send_http2)):
        if protocol == "HTTP/2" and any(name == "connection" for name, _ in request.headers):
            continue
        try:
            expected, *others = (send(HOST, port, request) for port in ports)
        except TimeoutError as error:
            raise TimeoutError(f"{protocol}, {request.name}") from error
        for actual in others:
            aspects = compare(expected, actual)
            found += [f"{protocol}, {request.name}: {what}: {left!r:.90} | {right!r:.90}" for what, left, right in aspects if left != right]
    return found


def main() -> None:
    server, table, *ports = sys.argv[1:]
    requests = of_server(server)
    with ThreadPoolExecutor(4) as pool:
        found = [line for lines in pool.map(differences, [list(map(int, ports))] * len(requests), requests) for line in lines]
    rules = [next((rule for rule, pattern in RULES.items() if re.search(pattern, line)), None) for line in found]
    print(f"{len(requests)} cases, {len(found)} differences:", dict(collections.Counter(rules)))
    unexplained = sorted({line for line, rule in zip(found, rules, strict=True) if rule is None})
    listed = re.findall(r"^\| \*\*(.+?)\*\* \|", Path(table).read_text(), re.MULTILINE)
    if unexplained or listed != list(RULES):
        sys.exit("\n".join([*unexplained, f"{table} lists {listed}, and the rules are {list(RULES)}"]))


main()
