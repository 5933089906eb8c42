"""Extensions of layers and images, and what a function sees and logs. The second argument is an image with an extension."""

import base64
import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from common import ROLE, archive, check, create, hearth, instances, invoke, log, until

APP = """
import os, time
print("loaded")
def handler(event, context):
    print("called")
    time.sleep(event.get("sleep", 0))
    return {"env": dict(os.environ), "id": context.aws_request_id, "custom": context.client_context and context.client_context.custom}
"""
TAIL = (
    r"START RequestId: (\S+) Version: \$LATEST\n(loaded\n)?called\nEND RequestId: \1\nREPORT RequestId: \1\tDuration: \d+\.\d\d ms\t"
    r"Billed Duration: \d+ ms\tMemory Size: 128 MB\tMax Memory Used: [1-9]\d* MB\tInit Duration: \d+\.\d\d ms\t\n"
)


def layer(name, files):
    return [hearth.publish_layer_version(LayerName=name, Content={"ZipFile": archive(files)})["LayerVersionArn"]]


def seen(name, kind):
    return [record for other, record in map(json.loads, log(name, "extension")) if other == kind]


def without_extensions():
    create(hearth, "plain", APP)
    context = base64.b64encode(json.dumps({"custom": {"a": 1}}, indent=2).encode()).decode()
    result, answer = invoke("plain", LogType="Tail", ClientContext=context)
    tail, env = base64.b64decode(answer["LogResult"]).decode(), result["env"]
    assert re.fullmatch(TAIL, tail), tail
    assert re.fullmatch(r"Root=1-[0-9a-f]{8}-[0-9a-f]{24};Parent=[0-9a-f]{16};Sampled=0", env["_X_AMZN_TRACE_ID"]), env
    names = ["AWS_EXECUTION_ENV", "LAMBDA_TASK_ROOT", "_HANDLER"]
    check("environment", [env[name] for name in names], ["AWS_Lambda_python3.12", "/var/task", "app.handler"])
    check("client context", result["custom"], {"a": 1})


def lifecycle():
    create(hearth, "f", APP, Layers=WATCHER, Environment={"Variables": {"WORK": "0.6"}})
    results = [invoke("f")[0] for _ in range(2)]
    ids = [result["id"] for result in results]
    until("the instance is frozen", lambda: [instance["state"] for instance in instances("f")] == ["frozen"])
    until("its extension finished before", lambda: seen("f", "finished") == ids and len(seen("f", "platform.report")) == 2)
    assert all(report["metrics"]["durationMs"] >= 600 for report in seen("f", "platform.report"))
    expected = {"functionName": "f", "functionVersion": "$LATEST", "handler": "app.handler", "accountId": "000000000000"}
    check("registration", seen("f", "registered"), [expected])
    errors = ["Extension.MissingExtensionIdentifier", "Extension.InvalidExtensionState", "ValidationError", "ValidationError"]
    check("invalid requests", [error["errorType"] for error in seen("f", "refused")], errors)
    events = [(event["requestId"], event["tracing"]["value"]) for event in seen("f", "INVOKE")]
    check("INVOKE", events, [(result["id"], result["env"]["_X_AMZN_TRACE_ID"]) for result in results])
    check("telemetry has only the function's output", seen("f", "function"), ["loaded\n", "called\n", "called\n"])
    check("telemetry from before the subscription", len(seen("f", "platform.initStart")), 1)
    hearth.update_function_configuration(FunctionName="f", MemorySize=256)
    check("SHUTDOWN", until("the frozen instance stops", lambda: seen("f", "SHUTDOWN"))[0]["shutdownReason"], "spindown")


def timeout():
    create(hearth, "slow", APP, Layers=WATCHER, Timeout=1)
    check("timeout", invoke("slow", {"sleep": 60})[0]["errorType"], "Sandbox.Timedout")
    check("SHUTDOWN", until("the late instance stops", lambda: seen("slow", "SHUTDOWN"))[0]["shutdownReason"], "timeout")
    assert log("slow", "platform")[-1].endswith("Status: timeout")


def replaced(name, variables, why, **members):
    create(hearth, name, APP, Layers=WATCHER, Environment={"Variables": variables}, **members)
    first = invoke(name)[0]["env"]["AWS_LAMBDA_LOG_STREAM_NAME"]
    until(why, lambda: any(why in line for line in log(name, "hearth")))
    assert invoke(name)[0]["env"]["AWS_LAMBDA_LOG_STREAM_NAME"] != first


def failed_start():
    create(hearth, "broken", APP, Layers=layer("broken", {"extensions/broken": "#!/bin/sh\necho no licence >&2\nexit 3"}))
    answer = hearth.invoke(FunctionName="broken")
    error = json.load(answer["Payload"])
    check("a failed start", (answer["FunctionError"], error["errorType"]), ("Unhandled", "Extension.Crash"))
    assert "its extension broken exited (Extension.Crash): no licence" in error["errorMessage"], error


def image():
    hearth.create_function(FunctionName="image", PackageType="Image", Code={"ImageUri": sys.argv[2]}, Role=ROLE, Timeout=30)
    result, _ = invoke("image")
    until("the extension of an image gets events", lambda: seen("image", "finished") == [result])


WATCHER = layer("watcher", {"extensions/watcher": Path(__file__).with_name("extension.py").read_text(), "extensions/lib/data": ""})
with ThreadPoolExecutor(3) as pool:
    cases = [pool.submit(replaced, "stuck", {"WORK": "60"}, "its extension watcher did not finish", Timeout=3)]
    cases += [pool.submit(case) for case in [lifecycle, timeout, without_extensions, failed_start, image]]
    cases += [pool.submit(replaced, "crash", {"CRASH": "1"}, "its extension watcher exited")]
for case in cases:
    case.result()
print("ok: all")
