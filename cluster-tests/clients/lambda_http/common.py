"""What the programs of this folder share. Their argument is the JSON list of the nodes."""

import http.client
import json
import sys
import time
from urllib.parse import urlsplit

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

nodes = json.loads(sys.argv[1])
api = boto3.client(
    "lambda",
    endpoint_url=nodes[0]["functions"].rstrip("/"),
    region_name="us-east-1",
    config=Config(retries={"max_attempts": 0}),
)


def check(what, found, expected):
    assert found == expected, f"{what}: {found!r}, expected {expected!r}"
    print(f"ok: {what}")


def until(what, condition):
    deadline = time.monotonic() + 30
    while not (result := condition()):
        assert time.monotonic() < deadline, f"{what}: not within 30 s"
        time.sleep(0.02)
    print(f"ok: {what}")
    return result


def refused(kind, says, operation, **members):
    try:
        operation(**members)
    except ClientError as error:
        assert says in str(error), f"{error}, expected {says!r} in it"
        return check(f"refused: {says}", error.response["Error"]["Code"], kind)
    raise AssertionError(f"{members} was not refused")


def send(url, method="GET", headers=(), body=None, node=0, listener="events"):
    """Sends a request to a node, whatever host the URL names. Headers are pairs, which may repeat."""
    address, target = urlsplit(nodes[node][listener]).netloc, urlsplit(url)
    connection = http.client.HTTPConnection(address, timeout=60)
    connection.putrequest(method, target._replace(scheme="", netloc="").geturl(), skip_host=True)
    length = [] if body is None else [("content-length", len(body))]
    for name, value in [("host", target.netloc or address), *length, *headers]:
        connection.putheader(name, value)
    connection.endheaders(body)
    return connection.getresponse()


def read_json(response):
    body = response.read()
    assert response.status < 300, f"{response.status}: {body}"
    return json.loads(body)


def configure(method, path, record=None):
    body = record and json.dumps(record).encode()
    headers = [("content-type", "application/json")]
    return read_json(send(f"/v1/spaces/default/{path}", method, headers, body, listener="config"))


def set_format(function, event_format):
    record = configure("GET", f"functions/{function}")
    configure("PUT", f"functions/{function}", {**record, "eventFormat": event_format})


def subscribe(function, method, path, **members):
    record = {"event": "http", "functionId": function, "method": method, "path": path}
    configure("POST", "subscriptions", {**record, **members})


def create_url(function, **members):
    members = {"AuthType": "NONE", **members}
    return api.create_function_url_config(FunctionName=function, **members)["FunctionUrl"]
