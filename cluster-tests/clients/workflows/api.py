"""What AWS's conformance suite leaves out of durable executions, on a node that requires authentication.

usage: api.py NODES ADMIN_TOKEN_FILE RECORD      RECORD: the JSON of a function `flow` that runs api_function.py
"""

import json
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

NODE = {name: url.rstrip("/") for name, url in json.loads(sys.argv[1])[0].items()}
ADMIN = Path(sys.argv[2]).read_text().strip()
RECORD = json.loads(sys.argv[3]) | {"durable": True}
# Above 64 KiB, where a checkpoint leaves the store.
LARGE = " ".join(map(str, range(30_000)))


def send(listener, method, path, body=None, token=ADMIN, headers=None):
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"} | (headers or {})
    request = urllib.request.Request(NODE[listener] + path, None if body is None else json.dumps(body).encode(), headers, method=method)
    try:
        answer = urllib.request.urlopen(request, timeout=30)
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        return answer.status, answer.read().decode()


def call(*request, **options):
    status, text = send(*request, **options)
    assert status < 300, f"{request[:3]}: {status} {text}"
    return json.loads(text or "null")


def sign_up(email, role, scopes):
    """The own space of a new user, and a Lambda client with an access key for it."""
    login = {"email": email, "password": "password123"}
    user = call("config", "POST", "/v1/users", login | {"role": role})["id"]
    token = call("functions", "POST", "/api/v1/users/login", login)["token"]
    key = call("functions", "POST", "/api/v1/keys", {"name": "sdk", "scopes": scopes, "aws": True}, token=token)
    return f"u-{user}", boto3.client(
        "lambda",
        endpoint_url=NODE["functions"],
        region_name="us-east-1",
        aws_access_key_id=key["accessKeyId"],
        aws_secret_access_key=key["secretAccessKey"],
        config=Config(retries={"max_attempts": 0}),
    )


def check(what, found, expected):
    assert found == expected, f"{what}: {found!r:.2000}, expected {expected!r:.2000}"
    print(f"ok: {what}")


def refused(code, operation, says="", **members):
    """`code` is an HTTP status, a class such as "4xx", or the name of an error."""
    try:
        operation(**members)
    except ClientError as error:
        status = error.response["ResponseMetadata"]["HTTPStatusCode"]
        codes = status, f"{status // 100}xx", error.response["Error"]["Code"]
        assert code in codes and says in error.response["Error"]["Message"], f"{error}, expected {code} and {says!r}"
        print(f"ok: {operation.__name__} is refused with {code}")
    else:
        raise AssertionError(f"{operation.__name__} was not refused with {code}")


def until(what, condition):
    end = time.monotonic() + 40
    while not (found := condition()):
        assert time.monotonic() < end, f"timed out: {what}"
        time.sleep(0.05)
    return found


def pages(operation, field, **members):
    page = operation(**members)
    rest = pages(operation, field, **members | {"Marker": page["NextMarker"]}) if page.get("NextMarker") else []
    return [page[field], *rest]


def start(name, event, **members):
    answer = team.invoke(FunctionName="flow", DurableExecutionName=name, InvocationType="Event", Payload=json.dumps(event), **members)
    return answer["DurableExecutionArn"]


def run(name, event, **members):
    answer = team.invoke(FunctionName="flow", DurableExecutionName=name, Payload=json.dumps(event), **members)
    result = json.load(answer["Payload"])
    assert "FunctionError" not in answer, result
    return answer["DurableExecutionArn"], result


def read(arn):
    return team.get_durable_execution(DurableExecutionArn=arn)


def history(arn, **members):
    return team.get_durable_execution_history(DurableExecutionArn=arn, **members)["Events"]


def listed(**members):
    return team.list_durable_executions_by_function(FunctionName="flow", **members)["DurableExecutions"]


def names(executions):
    return [execution["DurableExecutionName"] for execution in executions]


def suspended(arn):
    """Waits until the first invocation has ended, and returns the id of its callback."""
    until("the invocation ends", lambda: history(arn)[-1]["EventType"] == "InvocationCompleted")
    events = history(arn)
    ids = [event["CallbackStartedDetails"]["CallbackId"] for event in events if event["EventType"] == "CallbackStarted"]
    assert ids, events
    return ids[0]


def result_of(arn):
    until("the execution ends", lambda: read(arn)["Status"] != "RUNNING")
    execution = read(arn)
    assert execution["Status"] == "SUCCEEDED", execution
    return json.loads(execution["Result"])


def check_configuration():
    defaults = {"ExecutionTimeout": 31_622_400, "RetentionPeriodInDays": 14}
    check("default DurableConfig", team.get_function_configuration(FunctionName="flow")["DurableConfig"], defaults)
    wanted = {"ExecutionTimeout": 900, "RetentionPeriodInDays": 3}
    updated = team.update_function_configuration(FunctionName="flow", DurableConfig=wanted)
    check("an update answers DurableConfig", updated["DurableConfig"], wanted)
    check("GetFunction has it", team.get_function(FunctionName="flow")["Configuration"]["DurableConfig"], wanted)
    check("the record has it", call("config", "GET", FLOW)["durable"], {"executionTimeoutSeconds": 900, "retentionDays": 3})
    refused(400, team.update_function_configuration, FunctionName="flow", DurableConfig=wanted | {"RetentionPeriodInDays": 91})


def check_names():
    arn, result = run("named", {"text": "a"})
    check("a synchronous call has the result", result, {"text": "a", "answer": None, "release": "1"})
    events = history(arn)
    check("the same name and payload give the same execution", run("named", {"text": "a"}), (arn, result))
    check("also asynchronously", start("named", {"text": "a"}), arn)
    check("it did not run again", history(arn), events)
    refused("DurableExecutionAlreadyStartedException", start, name="named", event={"text": "b"})
    refused(400, start, name="no spaces", event={})
    return arn


def check_history(arn):
    events = history(arn)
    expected = ["ExecutionStarted", "StepStarted", "StepSucceeded", "InvocationCompleted", "ExecutionSucceeded"]
    check("history", [(event["EventId"], event["EventType"]) for event in events], list(enumerate(expected, 1)))
    for reverse, ordered in [(False, events), (True, events[::-1])]:
        found = pages(team.get_durable_execution_history, "Events", DurableExecutionArn=arn, MaxItems=2, ReverseOrder=reverse)
        check(f"pages of the history, reverse: {reverse}", found, [ordered[:2], ordered[2:4], ordered[4:]])
    hidden = history(arn, IncludeExecutionData=False)[2]["StepSucceededDetails"]
    check("a history without data has no payload", hidden.get("Result", {}).get("Payload"), None)
    refused(400, history, arn=arn, Marker="nonsense")
    refused(400, history, arn=arn, MaxItems=1001)


def check_checkpoints(waiting):
    events = history(waiting)
    arn, found = run("protocol", {"protocol": True, "other": waiting})
    assert "Token" in found["first"], found
    check("a checkpoint answers its operations", found["first"]["Changed"], list("abcd"))
    check("a repeated ClientToken gets the same answer", found["repeated"], found["first"])
    check(
        "a used token is refused", (found["stale"].get("Status"), found["stale"].get("Message", "")[:24]), (400, "Invalid checkpoint token")
    )
    check("a token is refused for another execution", (found["other"].get("Status", 0) // 100, history(waiting)), (4, events))
    for what, answer in found["invalid"].items():
        # With this message the SDK would repeat the invocation instead of failing.
        assert not answer.get("Message", "").startswith("Invalid checkpoint token"), f"{what}: {answer}"
        check(f"refused: {what}", (answer.get("Status"), answer.get("Code")), (400, "InvalidParameterValueException"))
    check("pages of the state, without refused updates", found["pages"], [[arn.split("/")[-1], "a"], ["b", "c"], ["d"]])
    check("the repeat stored nothing", [event["Id"] for event in history(arn) if event["EventType"] == "StepSucceeded"], list("abcd"))


def check_other_space(arn, callback):
    missing = "ResourceNotFoundException"
    for operation in [other.get_durable_execution, other.get_durable_execution_history, other.stop_durable_execution]:
        refused(missing, operation, DurableExecutionArn=arn)
    for action in ["success", "failure", "heartbeat"]:
        refused(missing, getattr(other, f"send_durable_execution_callback_{action}"), CallbackId=callback)
    status, _ = send("config", "POST", f"/v1/spaces/{OTHER}/executions/callbacks/{callback}/succeed", 1)
    check("Hearth's API has no such callback in the other space", status, 404)
    check(
        "a function of the same name there has no executions",
        other.list_durable_executions_by_function(FunctionName="flow")["DurableExecutions"],
        [],
    )
    check("the execution still waits", history(arn)[-1]["EventType"], "InvocationCompleted")


def check_management(arn):
    for verb in ["Pause", "Resume", "Delete"]:
        refused("4xx", getattr(team, f"{verb.lower()}_durable_execution"), f"{verb}DurableExecution", DurableExecutionArn=arn)


def check_stop(arn, callback):
    error = {"ErrorType": "Withdrawn", "ErrorMessage": "by the customer"}
    stopped_at = team.stop_durable_execution(DurableExecutionArn=arn, Error=error)["StopTimestamp"]
    execution = read(arn)
    check("a stopped execution", (execution["Status"], execution["Error"], execution["EndTimestamp"]), ("STOPPED", error, stopped_at))
    check("its last event", history(arn)[-1]["EventType"], "ExecutionStopped")
    refused("CallbackTimeoutException", team.send_durable_execution_callback_success, CallbackId=callback, Result=b"late")


def check_list():
    executions = listed()
    check("the list", sorted(names(executions)), ["named", "protocol", "waiting"])
    found = pages(team.list_durable_executions_by_function, "DurableExecutions", FunctionName="flow", MaxItems=2)
    check("its pages", found, [executions[:2], executions[2:]])
    check("its reverse", listed(ReverseOrder=True), executions[::-1])
    check("by status", names(listed(Statuses=["STOPPED"])), ["waiting"])
    check("by name", names(listed(DurableExecutionName="named")), ["named"])


def check_plain_call():
    provider = RECORD["provider"] | {"command": [*RECORD["provider"]["command"][:-1], "api_function.plain"]}
    call("config", "POST", f"/v1/spaces/{TEAM}/functions", RECORD | {"functionId": "plain", "provider": provider, "durable": False})
    check("a call of a function that is not durable", run("calling", {"call": 7})[1], {"got": 7})


def check_events():
    before = set(names(listed()))
    call("config", "POST", f"/v1/spaces/{TEAM}/subscriptions", {"event": "order.placed", "functionId": "flow"})
    # Without an idempotency key, the queue delivers both copies.
    for key in ["twice", "twice", "last"]:
        event = {"specversion": "1.0", "type": "order.placed", "source": "/shop", "id": key, "data": {"order": key}}
        call("events", "POST", "/", event, headers={"content-type": "application/cloudevents+json", "space": TEAM})

    def orders():
        arns = [one["DurableExecutionArn"] for one in listed() if one["DurableExecutionName"] not in before]
        found = [(json.loads(read(arn)["InputPayload"])["data"]["order"], arn) for arn in arns]
        return {order for order, _ in found} == {"twice", "last"} and found

    for _, arn in until("the events start executions", orders):
        result_of(arn)
    check("an event that is emitted twice starts one execution", sorted(order for order, _ in orders()), ["last", "twice"])


def check_versions():
    call("config", "POST", f"{FLOW}/versions")
    call("config", "PUT", f"{FLOW}/aliases/prod", {"version": 1})
    arn = start("pinned", {"approval": True, "text": LARGE}, Qualifier="prod")
    callback = suspended(arn)
    RECORD["provider"]["env"]["RELEASE"] = "2"
    call("config", "PUT", FLOW, RECORD)
    call("config", "POST", f"{FLOW}/versions")
    call("config", "PUT", f"{FLOW}/aliases/prod", {"version": 2})
    moved = start("moved", {}, Qualifier="prod")
    # Event Gateway's API refuses a function that is in use with 400.
    for path, status in [(f"{FLOW}/versions/1", 409), (FLOW, 400)]:
        check(f"DELETE {path} is refused while the execution runs", send("config", "DELETE", path)[0], status)
    team.send_durable_execution_callback_success(CallbackId=callback, Result=b"yes")
    expected = {"text": LARGE, "answer": "yes", "release": "1"}
    check("the execution kept its version and its large step", (result_of(arn), read(arn)["Version"]), (expected, "1"))
    step = history(arn, IncludeExecutionData=True)[2]["StepSucceededDetails"]["Result"]["Payload"]
    check("the history has the large result", json.loads(step), LARGE)
    check("a later execution has the new version", (result_of(moved)["release"], read(moved)["Version"]), ("2", "2"))
    check("the version can be deleted after the end", send("config", "DELETE", f"{FLOW}/versions/1")[0], 204)


RECORD["provider"]["env"]["RELEASE"] = "1"
# Only an admin may change a process.
TEAM, team = sign_up("ada@example.com", "admin", ["invoke", "read", "write", "admin"])
OTHER, other = sign_up("bob@example.com", "member", ["invoke", "read", "write"])
FLOW = f"/v1/spaces/{TEAM}/functions/flow"
for space in [TEAM, OTHER]:
    call("config", "POST", f"/v1/spaces/{space}/functions", RECORD)
check_configuration()
check_history(check_names())
waiting = start("waiting", {"approval": True})
approval = suspended(waiting)
check_checkpoints(waiting)
check_other_space(waiting, approval)
check_management(waiting)
check_stop(waiting, approval)
check_list()
check_plain_call()
check_versions()
# Last: a subscription would prevent the deletion of the function by itself.
check_events()
print("ok: all")
