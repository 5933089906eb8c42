"""Chalice deploys, updates and deletes an application. Lambda is a node, all other services are moto."""

import json
import os
import subprocess
import sys
from pathlib import Path

import account
from common import ENDPOINT, ROLE, check, client, hearth, invoke, log, until

APP = """
import os
import greeting
from chalice import Chalice

app = Chalice(app_name="shop")

@app.lambda_function()
def hello(event, context):
    return f"{greeting.TEXT} {os.environ['NAME']} RELEASE"

@app.on_sqs_message(queue_arn="arn:aws:sqs:us-east-1:123456789012:orders")
def orders(event):
    for record in event:
        print("order", record.body)
"""
CONFIG = {
    "version": "2.0",
    "app_name": "shop",
    "manage_iam_role": False,
    "iam_role_arn": ROLE,
    "automatic_layer": True,
    "reserved_concurrency": 5,
    "environment_variables": {"NAME": "Ada"},
    "tags": {"team": "shop"},
}


def write(name, text):
    path = Path("shop", name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def chalice(*arguments):
    env = os.environ | {"AWS_ENDPOINT_URL": account.URL, "AWS_ENDPOINT_URL_LAMBDA": ENDPOINT, "AWS_DEFAULT_REGION": "us-east-1"}
    subprocess.run([Path(sys.executable).with_name("chalice"), *arguments], cwd="shop", env=env, check=True)


sqs = client("sqs", account.URL)
queue = sqs.create_queue(QueueName="orders", Attributes={"VisibilityTimeout": "60"})["QueueUrl"]
write(".chalice/config.json", json.dumps(CONFIG))
write("vendor/greeting.py", "TEXT = 'hello'")
for release in "12":
    write("app.py", APP.replace("RELEASE", release))
    chalice("deploy")
    check(f"release {release}", invoke("shop-dev-hello")[0], f"hello Ada {release}")
function = hearth.get_function(FunctionName="shop-dev-hello")
check("settings", (function["Tags"]["team"], *function["Concurrency"].values(), len(function["Configuration"]["Layers"])), ("shop", 5, 1))
sqs.send_message(QueueUrl=queue, MessageBody="42")
until("a message arrives", lambda: "order 42" in log("shop-dev-orders", "stdout"))
chalice("delete")
check("deleted", (hearth.list_functions()["Functions"], hearth.list_event_source_mappings()["EventSourceMappings"]), ([], []))
print("ok: all")
