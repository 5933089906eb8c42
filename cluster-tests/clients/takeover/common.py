"""What the programs of this directory share. Their first argument lists the nodes."""

import io
import json
import sys
import time
import urllib.request
import zipfile

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

NODE = json.loads(sys.argv[1])[0]
ENDPOINT = NODE["functions"].rstrip("/")
ROLE = "arn:aws:iam::123456789012:role/app"


def client(service, endpoint):
    return boto3.client(service, endpoint_url=endpoint, region_name="us-east-1", config=Config(retries={"max_attempts": 0}))


hearth = client("lambda", ENDPOINT)


def check(what, found, expected):
    assert found == expected, f"{what}: {found!r}, expected {expected!r}"
    print(f"ok: {what}")


def refused(code, says, operation, **members):
    try:
        operation(**members)
    except ClientError as error:
        assert says in str(error), f"{error}, expected {says!r} in it"
        check(f"{operation.__name__} is refused: {says}", error.response["Error"]["Code"], code)
        return error.response
    raise AssertionError(f"{operation.__name__} was not refused: {says}")


def until(what, condition):
    end = time.monotonic() + 40
    while not (found := condition()):
        assert time.monotonic() < end, f"timed out: {what}"
        time.sleep(0.05)
    print(f"ok: {what}")
    return found


def archive(files):
    """A zip archive of executable files."""
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as target:
        for name, text in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = 0o100755 << 16
            target.writestr(entry, text)
    return content.getvalue()


def create(api, name, source, **members):
    code = {"ZipFile": archive({"app.py": source})}
    members = {"Runtime": "python3.12", "Handler": "app.handler", "Role": ROLE, "Timeout": 30} | members
    return api.create_function(FunctionName=name, Code=code, **members)


def invoke(name, payload=None, **members):
    answer = hearth.invoke(FunctionName=name, Payload=json.dumps(payload or {}), **members)
    return json.load(answer["Payload"]), answer


def read(name, resource):
    with urllib.request.urlopen(f"{NODE['config'].rstrip('/')}/v1/spaces/default/functions/{name}/{resource}") as answer:
        return answer.read()


def log(name, stream):
    return [line["text"] for line in map(json.loads, read(name, "logs").splitlines()) if line["stream"] == stream]


def instances(name):
    return [instance for node in json.loads(read(name, "scaling"))["nodes"] for instance in node["instances"]]
