"""The functions of api.py: a durable one, and a plain one that it calls."""

import json
import os

import boto3
from aws_durable_execution_sdk_python import durable_execution
from botocore.config import Config
from botocore.exceptions import ClientError

# The node sets the endpoint, the region and the credentials.
api = boto3.client("lambda", config=Config(retries={"max_attempts": 0}))


def handler(invocation, context):
    execution = invocation["InitialExecutionState"]["Operations"][0]
    event = json.loads(execution["ExecutionDetails"]["InputPayload"])
    if "protocol" not in event:
        return workflow(invocation, context)
    found = use_protocol(invocation["DurableExecutionArn"], invocation["CheckpointToken"], event["other"])
    return {"Status": "SUCCEEDED", "Result": json.dumps(found)}


@durable_execution
def workflow(event, ctx):
    if "call" in event:
        return ctx.invoke("plain", event["call"])
    text = ctx.step(lambda _: event.get("text"), "copy")
    answer = ctx.create_callback("approval").result() if event.get("approval") else None
    return {"text": text, "answer": answer, "release": os.environ["RELEASE"]}


def plain(event, _context):
    return {"got": event}


def step(name, action, **members):
    return {"Id": name, "Type": "STEP", "Action": action, **members}


def wait(name, **members):
    return {"Id": name, "Type": "WAIT", "Action": "START", **members}


INVALID = {
    "unknown parent": [step("x", "START", ParentId="none")],
    "parent that is a step": [step("x", "START", ParentId="a")],
    "start of an ended step": [step("a", "START")],
    "changed type": [wait("a", WaitOptions={"WaitSeconds": 1})],
    "two starts": [step("x", "START"), step("x", "START")],
    "failure with a payload": [step("x", "FAIL", Payload="1")],
    "success with an error": [step("x", "SUCCEED", Error={"ErrorType": "E"})],
    "wait above 366 days": [wait("x", WaitOptions={"WaitSeconds": 31_622_401})],
    "payload above 1 MiB": [step("x", "SUCCEED", Payload="x" * (2**20 + 1))],
    "update after the end": [{"Id": "end", "Type": "EXECUTION", "Action": "SUCCEED"}, step("x", "START")],
}


def use_protocol(arn, first_token, other_arn):
    """Sends checkpoints that the SDK never would, and returns the answers."""

    def checkpoint(token, updates, arn=arn, **members):
        try:
            answer = api.checkpoint_durable_execution(DurableExecutionArn=arn, CheckpointToken=token, Updates=updates, **members)
        except ClientError as error:
            return error.response["Error"] | {"Status": error.response["ResponseMetadata"]["HTTPStatusCode"]}
        return {"Token": answer["CheckpointToken"], "Changed": [one["Id"] for one in answer["NewExecutionState"]["Operations"]]}

    batch = [update for name in "abcd" for update in (step(name, "START"), step(name, "SUCCEED", Payload="1"))]
    found = {"first": checkpoint(first_token, batch, ClientToken="once")}
    if not (token := found["first"].get("Token")):
        return found
    found["repeated"] = checkpoint(first_token, batch, ClientToken="once")
    found["stale"] = checkpoint(first_token, [step("x", "START")])
    found["other"] = checkpoint(token, [step("x", "START")], other_arn)
    # Each batch begins with a valid update, which must not be stored either.
    found["invalid"] = {what: checkpoint(token, [step("valid", "START"), *updates]) for what, updates in INVALID.items()}
    found["pages"], marker = [], {}
    while True:
        page = api.get_durable_execution_state(DurableExecutionArn=arn, CheckpointToken=token, MaxItems=2, **marker)
        found["pages"].append([one["Id"] for one in page["Operations"]])
        if not page.get("NextMarker"):
            return found
        marker = {"Marker": page["NextMarker"]}
