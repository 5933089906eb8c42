"""Function URLs with required auth, signed by botocore. The second node has `lambda.public_urls` off.

HEARTH_TEST_KEYS has the access keys `good` and `reader` of the space of the function `echo`.
"""

import json
import os
import re

from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from common import api, check, create_url, read_json, send, until

keys = json.loads(os.environ["HEARTH_TEST_KEYS"])


def signed(url, key="good", signer=SigV4Auth, sent=b"body", **options):
    request = AWSRequest("POST", url, data=b"body" if sent else None)
    signer(Credentials(keys[key]["accessKeyId"], keys[key]["secretAccessKey"]), "lambda", "us-east-1").add_auth(request)
    return send(request.url, "POST", request.headers.items(), sent, **options)


def token_of_other_user():
    account = json.dumps({"email": "bob@example.com", "password": "password123"}).encode()
    for path in ["/api/v1/users", "/api/v1/users/login"]:
        answer = read_json(send(path, "POST", [("content-type", "application/json")], account, listener="functions"))
    return answer["token"]


url = create_url("echo", AuthType="AWS_IAM")
assert re.fullmatch(r"https://[a-z0-9]{32}\.fn\.example/", url), url
# On the functions API, this path would need a session.
event = read_json(signed(url + "api/v1/keys/a%20b?x=1"))["event"]
check("the function learns the caller", event["requestContext"]["authorizer"]["iam"]["accessKey"], keys["good"]["accessKeyId"])
check("it gets no credential", event["headers"].get("authorization"), None)
check("a presigned URL", signed(url, signer=SigV4QueryAuth, sent=b"").status, 200)
unsigned = send(url)
check("no signature", (unsigned.status, json.load(unsigned)), (403, {"Message": "Forbidden"}))
check("a changed body", signed(url, sent=b"other").status, 403)
check("a key without the scope invoke", signed(url, "reader").status, 403)
check("a user of another space", send(url, headers=[("authorization", f"Bearer {token_of_other_user()}")]).status, 403)
check("a preflight without CORS rules", send(url, "OPTIONS", [("access-control-request-method", "GET")]).status, 403)
until("the second node serves it", lambda: signed(url, node=1).status == 200)

api.update_function_url_config(FunctionName="echo", AuthType="NONE")
event = read_json(send(url, headers=[("authorization", "Bearer of-the-app")]))["event"]
check("NONE passes the application's credential on", event["headers"]["authorization"], "Bearer of-the-app")
until("NONE is refused where public URLs are off", lambda: signed(url, node=1).status == 403)
