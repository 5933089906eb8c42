"""System events carry the requests of all spaces, those to function URLs too, so only admins may subscribe to them.

ADMIN_AUTHORIZATION has the header of an admin. The space `default` has the function `log`.
"""

import json
import os

from common import check, read_json, send

SUBSCRIPTIONS = "/v1/spaces/default/subscriptions"
admin = os.environ["ADMIN_AUTHORIZATION"]


def call(caller, method, path, record=None):
    headers = [("content-type", "application/json"), ("authorization", caller)]
    listener = "functions" if path.startswith("/api") else "config"
    return send(path, method, headers, json.dumps(record or {}).encode(), listener=listener)


def forbidden(method, path, record):
    response = call(member, method, path, record)
    check(f"{method} {path} {record}", (response.status, b"all spaces" in response.read()), (403, True))


account = {"email": "bob@example.com", "password": "password123"}
read_json(call(admin, "POST", "/api/v1/users", account))
member = "Bearer " + read_json(call(admin, "POST", "/api/v1/users/login", account))["token"]
user = read_json(call(member, "GET", "/api/v1/users/me"))["userId"]
assert call(admin, "PUT", f"/v1/spaces/default/members/{user}").status < 300
read_json(call(admin, "POST", "/v1/spaces/default/eventtypes", {"name": "eventgateway.function.invoked"}))

for events in [
    {"event": "gateway.function.invoking"},
    {"event": "gateway.*"},
    {"type": "async", "eventType": "eventgateway.function.invoked"},
]:
    record = {"functionId": "log", **events}
    forbidden("POST", SUBSCRIPTIONS, record)
    forbidden("POST", "/v1/subscriptions", record)
    created = read_json(call(admin, "POST", SUBSCRIPTIONS, record))
    forbidden("PUT", f"{SUBSCRIPTIONS}/{created['subscriptionId']}", record)
check("members may subscribe to *", call(member, "POST", SUBSCRIPTIONS, {"event": "*", "functionId": "log"}).status, 201)
