"""AWS's sources of credentials on one port: instance metadata, a container's endpoint, STS and SSO. Keys are named SOURCE-NUMBER.

It is also a Kinesis whose sequence number is the key that signed the request, and GET /requests counts requests for credentials.

usage: aws_credentials.py PORT
"""

import json
import re
import sys
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

ROLES = "/latest/meta-data/iam/security-credentials/"
TTL = "x-aws-ec2-metadata-token-ttl-seconds"
issued, requests = Counter(), []


def issue(source, seconds=3600):
    issued[source] += 1
    key = f"{source}-{issued[source]}"
    expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + seconds))
    return {"AccessKeyId": key, "SecretAccessKey": "issued-secret", "Token": f"token-{key}", "Expiration": expiry}


def sts(action, source):
    key = issue(source)
    key["SessionToken"] = key.pop("Token")
    fields = "".join(f"<{name}>{value}</{name}>" for name, value in key.items())
    return f"<{action}Response><{action}Result><Credentials>{fields}</Credentials></{action}Result></{action}Response>"


def respond(method, path, headers, body):
    if path == "/requests":
        return len(requests)
    signed = re.search("Credential=([^/]+)/", headers.get("authorization", ""))
    signer, form = signed and signed[1], dict(parse_qsl(body))
    if headers["x-amz-target"]:
        token = f"token-{signer}" if "-" in signer else None
        return {"SequenceNumber": signer} if headers["x-amz-security-token"] == token else None
    requests.append(path)
    if (method, path) == ("PUT", "/latest/api/token") and headers[TTL]:
        return "metadata-token"
    if path.startswith(ROLES) and headers["x-aws-ec2-metadata-token"] == "metadata-token":
        return "role" if path == ROLES else {"Code": "Success", **issue("instance")}
    if path == "/container" and headers["authorization"] == "file-token":
        return issue("container")
    if path == "/short":
        return issue("short", 3600 if issued["short"] else 4)
    if form.get("WebIdentityToken") == "file-token":
        return sts("AssumeRoleWithWebIdentity", "web")
    if form.get("Action") == "AssumeRole" and signer == "base":
        return sts("AssumeRole", "assumed")
    if path.startswith("/federation/credentials") and headers["x-amz-sso_bearer_token"] == "sso-token":
        key = issue("sso")
        fields = {"accessKeyId": key["AccessKeyId"], "secretAccessKey": key["SecretAccessKey"], "sessionToken": key["Token"]}
        return {"roleCredentials": {**fields, "expiration": int(time.time() + 3600) * 1000}}
    return None


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        result = respond(self.command, self.path, self.headers, body)
        text = (result if isinstance(result, str) else json.dumps(result)).encode()
        self.send_response(403 if result is None else 200)
        self.send_header("content-length", str(len(text)))
        self.send_header(TTL, "21600")
        self.end_headers()
        self.wfile.write(text)

    do_POST = do_PUT = do_GET


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
