"""moto as an AWS account, at the port in the second argument.

moto serves no archives, has no provisioned concurrency or targets for dead letters, and sends lists in one page.
This adds them all.
"""

import base64
import hashlib
import json
import logging
import sys
import threading

from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import make_server

URL = f"http://127.0.0.1:{sys.argv[2]}"
# All images resolve to this one, which the engine has. moto would invent a digest.
IMAGE = "hearth-lambda-provided:al2023"
moto = DomainDispatcherApplication(create_backend_app)
archives = {}
# By the name of the function.
provisioned = {}
dead_letter_targets = {}
# The methods of the requests to Lambda.
methods = set()
# Statuses with which the next requests to Lambda fail.
failures = []


@Request.application
def serve(request):
    if request.path.startswith("/archives/"):
        return Response(archives[request.path.split("/")[2]])
    if "/lambda/aws4_request" not in request.headers.get("Authorization", ""):
        return moto
    methods.add(request.method)
    if failures:
        return Response('{"message": "not now"}', failures.pop())
    if request.path.endswith("/provisioned-concurrency"):
        return Response(json.dumps({"ProvisionedConcurrencyConfigs": provisioned.get(request.path.split("/")[3], [])}))
    response = Response.from_app(moto, request.environ, buffered=True)
    if request.method != "GET" or response.status_code != 200:
        return response
    body = json.loads(response.data)
    if "Functions" in body:
        index = int(request.args.get("Marker", "+/=0").removeprefix("+/="))
        rest = body["Functions"][index:]
        body = {"Functions": rest[:1], "NextMarker": f"+/={index + 1}" if rest[1:] else None}
    if target := dead_letter_targets.get(body.get("Configuration", {}).get("FunctionName")):
        body["Configuration"]["DeadLetterConfig"] = {"TargetArn": target}
    if "ImageUri" in body.get("Code", {}):
        body["Code"]["ResolvedImageUri"] = IMAGE
    for place, described in [("Code", "Configuration"), ("Content", "Content")]:
        if place in body and described in body:
            body[place]["Location"] = f"{URL}/archives/{base64.b64decode(body[described]['CodeSha256']).hex()}"
    return Response(json.dumps(body))


def keep_archive(params, **_):
    """A hook for boto3, which keeps what is uploaded."""
    if content := params.get("Code", params.get("Content", params)).get("ZipFile"):
        archives[hashlib.sha256(content).hexdigest()] = content


logging.getLogger("werkzeug").setLevel(logging.ERROR)
threading.Thread(target=make_server("127.0.0.1", int(sys.argv[2]), serve, threaded=True).serve_forever, daemon=True).start()
