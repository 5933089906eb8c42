"""The command `aws` deploys a FastAPI app with its dependencies, updates it behind a weighted alias, and rolls it back.

usage: python aws_zip_fastapi.py URL DIRECTORY
"""

import json
import os
import shlex
import subprocess
import sys
import zipfile
from collections import Counter
from importlib.metadata import distribution
from pathlib import Path
from urllib.parse import urlsplit

import requests
from packaging.requirements import Requirement

APP = """
from fastapi import FastAPI
from mangum import Mangum

app = FastAPI()
handler = Mangum(app)

@app.get("/items/{item}")
def read(item: int, colour: str):
    return {"release": RELEASE, "item": item, "colour": colour}
"""


def files_of(name):
    """The files of an installed package and of all that it needs."""
    package = distribution(name)
    files = {str(path): path.locate() for path in package.files if ".." not in path.parts and path.suffix != ".pyc"}
    for needed in map(Requirement, package.requires or []):
        if not needed.marker or needed.marker.evaluate({"extra": ""}):
            files |= files_of(needed.name)
    return files


def build(release):
    with zipfile.ZipFile("app.zip", "w", zipfile.ZIP_DEFLATED, compresslevel=1, strict_timestamps=False) as archive:
        for name, path in (files_of("fastapi") | files_of("mangum")).items():
            archive.write(path, name)
        archive.writestr("app.py", APP.replace("RELEASE", str(release)))


def aws(command, query):
    options = ["--function-name", "shop", "--query", query, "--output", "json", "--region", "eu-central-1", "--endpoint-url", sys.argv[1]]
    result = json.loads(subprocess.check_output([Path(sys.executable).with_name("aws"), "lambda", *shlex.split(command), *options]))
    print(f"$ aws lambda {command}\n{query}: {result}")
    return result


def releases(url):
    """Of 60 calls. Not every resolver knows the names below localhost."""
    counts = Counter()
    for _ in range(60):
        answer = requests.get(f"http://127.0.0.1:{url.port}/items/7?colour=red", headers={"Host": url.netloc}, timeout=60)
        assert answer.status_code == 200, answer.text
        body = answer.json()
        counts[body.pop("release")] += 1
        assert body == {"item": 7, "colour": "red"}, body
    print(f"GET /items/7?colour=red, answers by release: {dict(counts)}")
    return set(counts)


os.chdir(sys.argv[2])
build(1)
settings = "--runtime python3.12 --handler app.handler --timeout 30 --role arn:aws:iam::123456789012:role/app"
aws(f"create-function {settings} --zip-file fileb://app.zip --publish", "[Version,State,CodeSize]")
aws("create-alias --name live --function-version 1", "FunctionVersion")
address = urlsplit(aws("create-function-url-config --qualifier live --auth-type NONE", "FunctionUrl"))
assert releases(address) == {1}
build(2)
assert aws("update-function-code --zip-file fileb://app.zip --publish", "Version") == "2"
aws("update-alias --name live --routing-config AdditionalVersionWeights={2=0.3}", "RoutingConfig")
assert releases(address) == {1, 2}
aws("update-alias --name live --routing-config AdditionalVersionWeights={}", "FunctionVersion")
assert releases(address) == {1}
print("ok: rolled back")
