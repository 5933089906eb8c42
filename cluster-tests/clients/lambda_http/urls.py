"""Function URLs on two nodes, with the functions `echo` and `stream` of probe.js."""

import http.client
import json
import re
import subprocess
import tempfile
from functools import partial
from pathlib import Path

from common import api, check, configure, create_url, read_json, refused, send, until

JSON = [("content-type", "application/json")]
update = partial(api.update_function_url_config, FunctionName="echo")


def requests(url):
    assert re.fullmatch(r"http://[a-z0-9]{32}\.lambda-url\.localhost:\d+/", url), url
    output = subprocess.check_output(["curl", "-sS", "--noproxy", "*", url + "a%20b?x=1&x=2"])
    event = json.loads(output)["event"]
    check("curl needs no DNS", (event["rawPath"], event["queryStringParameters"]), ("/a%20b", {"x": "1,2"}))
    check("route and id", (event["routeKey"], event["requestContext"]["apiId"]), ("$default", url[7:39]))
    until("the other node serves it", lambda: send(url.upper(), node=1).status == 200)
    headers = [*JSON, ("event", "invoke"), ("space", "other")]
    event = read_json(send(url, "POST", headers, b"{broken"))["event"]
    check("rules of the events API do not apply", (event["body"], event["headers"]["event"]), ("{broken", "invoke"))
    failed = send(url + "?fail=1")
    check("a failure", (failed.status, b"private" in failed.read()), (502, False))
    check("a malformed response", send(url + "?answer=1", "POST", JSON, b'{"statusCode":"x"}').status, 502)
    check("a request over the limit in base64", send(url, "POST", body=bytes(90_000)).status, 413)
    check("a response over the limit", send(url + "?size=110000").status, 502)


def invalid_configurations():
    create = partial(create_url, "echo")
    refused("ResourceConflictException", "already exists", create)
    refused("ResourceNotFoundException", "echo:absent", create, Qualifier="absent")
    refused("ResourceNotFoundException", "absent", create_url, function="absent")
    refused("ValidationException", "'1' at 'qualifier'", create, Qualifier="1")
    for says, members in [
        ("'OPEN' at 'authType'", {"AuthType": "OPEN"}),
        ("'FAST' at 'invokeMode'", {"InvokeMode": "FAST"}),
        ("'86401' at 'maxAge'", {"Cors": {"MaxAge": 86401}}),
        ("'a b' at 'allowHeaders'", {"Cors": {"AllowHeaders": ["a b"]}}),
        ("'7 items' at 'allowMethods'", {"Cors": {"AllowMethods": ["GET"] * 7}}),
        ("'https://a*' at 'allowOrigins'", {"Cors": {"AllowOrigins": ["https://a*"]}}),
    ]:
        refused("ValidationException", says, update, **members)


def cors(url):
    page, prefix = "https://a.example", "access-control-"

    def granted(response):
        assert response.status == 200, response.status
        return {name.removeprefix(prefix): value for name, value in response.getheaders() if name.startswith(prefix)}

    def preflight(origin=page, method="PUT", names="X-A"):
        return send(url, "OPTIONS", [("origin", origin), (prefix + "request-method", method), (prefix + "request-headers", names)])

    rules = {"AllowOrigins": [page], "AllowMethods": ["GET", "PUT"], "AllowHeaders": ["x-a"], "MaxAge": 60}
    update(Cors=rules)
    updated = update(AuthType="AWS_IAM")
    check("an update keeps the rest", (updated["Cors"], updated["FunctionUrl"]), (rules, url))
    check("AWS_IAM needs a signature", send(url).status, 403)
    expected = {"allow-origin": page, "allow-methods": "GET,PUT", "allow-headers": "x-a", "max-age": "60"}
    check("a preflight needs none", granted(preflight()), expected)
    for other in [{"origin": page + ".org"}, {"method": "DELETE"}, {"names": "x-a, x-b"}]:
        check(f"a preflight with {other}", granted(preflight(**other)), {})
    update(AuthType="NONE", Cors={"AllowOrigins": ["*"], "AllowCredentials": True, "ExposeHeaders": ["x-b"]})
    own = json.dumps({"statusCode": 200, "headers": {prefix + "allow-origin": "*"}}).encode()
    response = send(url + "?answer=1", "POST", [*JSON, ("origin", page)], own)
    check("the rules decide", granted(response), {"allow-origin": page, "allow-credentials": "true", "expose-headers": "x-b"})
    update(Cors={})
    check("without rules the function decides", read_json(preflight())["event"]["requestContext"]["http"]["method"], "OPTIONS")


def aliases_and_deletion(url):
    api.publish_version(FunctionName="echo")
    urls = {}
    for name in ["blue", "green", "live"]:
        api.create_alias(FunctionName="echo", Name=name, FunctionVersion="1")
        urls[name] = create_url("echo", Qualifier=name)
    seen = read_json(send(urls["live"]))
    check("an alias runs its version", (seen["version"], seen["arn"].split(":")[-1]), ("1", "live"))

    def listed():
        pages = api.get_paginator("list_function_url_configs").paginate(FunctionName="echo", PaginationConfig={"PageSize": 3})
        return list(pages.search("FunctionUrlConfigs[].FunctionUrl"))

    check("the list has pages", listed(), [url, *urls.values()])
    check("backups have URLs", urls["live"][7:39].encode() in send("/v1/export", listener="config").read(), True)
    api.delete_function_url_config(FunctionName="echo", Qualifier="blue")
    api.delete_alias(FunctionName="echo", Name="green")
    check("a URL is deleted with its alias", listed(), [url, urls["live"]])
    refused("ResourceNotFoundException", "echo/blue", api.get_function_url_config, FunctionName="echo:blue")
    record = configure("GET", "functions/echo")
    api.delete_function(FunctionName="echo")
    configure("POST", "functions", record)
    check("URLs are deleted with their function", listed(), [])
    until("no node serves them", lambda: {send(gone, node=n).status for gone in [url, *urls.values()] for n in (0, 1)} == {403})


def streaming(gates):
    url = create_url("stream", InvokeMode="RESPONSE_STREAM")
    until("the other node knows the URL", lambda: send(url, "HEAD", node=1).status == 200)
    for node in (0, 1):
        response = send(f"{url}?status=201&gate={gates / str(node)}", node=node)
        head = (response.status, response.headers.get_all("set-cookie"), response.readline())
        check(f"head and first line arrive early ({response.headers['x-hearth-route']})", head, (201, ["a=1", "b=2"], b"first\n"))
        (gates / str(node)).touch()
        check("the rest follows", response.read(), b"last\n")
    response = send(url)
    check("a stream without a head", (response.headers["content-type"], response.read()), ("text/event-stream", b"first\nlast\n"))
    response = send(url + "?status=304")
    check("a status without a body", (response.status, response.read()), (304, b""))
    failed = send(url + "?fail=early")
    check("a failure before the stream", (failed.status, b"private" in failed.read()), (502, False))
    response = send(f"{url}?fail=late&gate={gates / 'late'}")
    (gates / "late").touch()
    try:
        response.read()
    except (http.client.IncompleteRead, ConnectionError):
        print("ok: a failure in the stream cuts the response")
    else:
        raise AssertionError("a failed stream looked complete")
    api.update_function_url_config(FunctionName="stream", InvokeMode="BUFFERED")
    response = send(url + "?status=201")
    check("BUFFERED sends it at once", (response.status, response.headers["content-length"]), (201, "11"))


echo_url = create_url("echo")
requests(echo_url)
invalid_configurations()
cors(echo_url)
aliases_and_deletion(echo_url)
with tempfile.TemporaryDirectory() as directory:
    streaming(Path(directory))
