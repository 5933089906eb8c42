"""Calls the applications of apps.py and apps.js, the functions `python` and `javascript`, in each HTTP format."""

import re

from common import check, create_url, read_json, send, set_format, subscribe

FORMATS = ["apigateway-v1", "apigateway-v2", "alb", "alb-multi-value"]
FRAMEWORKS = {
    "python": ["mangum", "chalice", "powertools-python"],
    "javascript": ["serverless-http", "serverless-express", "powertools-typescript"],
}
BINARY = "application/octet-stream"

# What the frameworks lose by themselves; docs/lambda/http.md explains each.
LIMITS = {
    ("powertools-python", "alb"): {"cookies": ["b=2"]},
    ("serverless-http", "alb"): {"cookies": []},
    ("serverless-express", "alb"): {"cookies": ["a=1"]},
    ("powertools-typescript", "function URL"): {"cookies": ["b=2"]},
    ("powertools-typescript", "apigateway-v1"): {"cookies": ["b=2"]},
    ("powertools-typescript", "apigateway-v2"): {"cookies": ["b=2"]},
    ("powertools-typescript", "alb"): {"cookies": ["b=2"], "tags": ["y%26z"]},
    ("powertools-typescript", "alb-multi-value"): {"cookies": [], "tags": ["x", "y%26z"]},
}


def call(framework, event_format, base="/"):
    # Chalice is made for REST APIs only.
    if framework == "chalice" and event_format != "apigateway-v1":
        return
    response = send(f"{base}{framework}/items/pen?tag=x&tag=y%26z", headers=[("cookie", "s=1; t=2")])
    found = {**read_json(response), "status": response.status}
    found["cookies"] = sorted(line.split(";")[0] for line in response.headers.get_all("set-cookie", []))
    headers = [("content-type", BINARY), ("accept", BINARY)]
    found["bytes"] = send(f"{base}{framework}/reverse", "POST", headers, b"\x00\xfe\xff").read()
    expected = {"name": "pen", "tags": ["x", "y&z"], "cookie": "s=1; t=2", "status": 201, "cookies": ["a=1", "b=2"], "bytes": b"\xff\xfe\x00"}
    if event_format == "alb":
        expected["tags"] = ["y&z"]
    expected.update(LIMITS.get((framework, event_format), {}))
    check(f"{framework}, {event_format}", found, expected)


def context_and_errors(event_format):
    statuses = {send(path).status for path in ["/fail", "/malformed"]}
    check(f"failures, {event_format}", statuses, {500 if event_format == "apigateway-v2" else 502})
    if not event_format.startswith("apigateway"):
        return
    event = read_json(send("http://shop.example:8080/echo/a%20b/c"))
    headers = {name.lower(): value for name, value in event["headers"].items()}
    assert re.fullmatch("Root=1-[0-9a-f]{8}-[0-9a-f]{24}", headers["x-amzn-trace-id"]), headers
    found = (event["requestContext"]["stage"], event["stageVariables"], event["pathParameters"], headers["x-forwarded-port"])
    proxy = "a b/c" if event_format == "apigateway-v2" else "a%20b/c"
    check(f"stage and parameters, {event_format}", found, ("prod", {"table": "items"}, {"proxy": proxy}, "8080"))


subscribe("javascript", "GET", "/echo/*proxy", metadata={"stage": "prod", "stageVariables.table": "items"})
subscribe("javascript", "GET", "/fail")
subscribe("javascript", "GET", "/malformed")
for function, frameworks in FRAMEWORKS.items():
    url = create_url(function)
    for framework in frameworks:
        subscribe(function, "GET", f"/{framework}/items/:name")
        subscribe(function, "POST", f"/{framework}/reverse")
        call(framework, "function URL", url)
for event_format in FORMATS:
    for function, frameworks in FRAMEWORKS.items():
        set_format(function, event_format)
        for framework in frameworks:
            call(framework, event_format)
    context_and_errors(event_format)
