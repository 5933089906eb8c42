"""Uses the Python library against a cluster. app.mjs does the same in JavaScript.

Without arguments, it serves the functions. With `fill` or `stream`, it queues jobs and prints the outcome for each payload: an
execution ID, "rejected" or "unknown".
"""

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count, takewhile

import hearth

PADDING = "x" * 2000


def error_of(call, *args, **kwargs):
    try:
        call(*args, **kwargs)
    except hearth.Error as error:
        return error
    raise AssertionError(f"{call.__name__}{args} succeeded")


def caller(payload, context):
    """Makes every kind of call from inside a function."""
    key = 'order 7/"a"&b'
    workflow = hearth.enqueue("flow", key=key)
    hearth.complete_callback("flow", key, "approval", {"by": "Åsa"})
    hearth.complete_callback("flow", key, "approval", {"by": "Åsa"})
    conflict = error_of(hearth.complete_callback, "flow", key, "approval", "Bob")
    hearth.fail_callback("flow", key, "delivery", "lost")
    for _ in range(2):
        hearth.emit("noted", {"tag": "event"}, key=key, group="é 1")
    delayed = hearth.enqueue("work", "later", group="é 1")
    permanent = hearth.enqueue("work", "permanent")
    payloads = [2**64, "bytes", "é" * 100_000]
    results = [2**64, b"bytes", "é" * 100_000]
    return {
        "invoked": hearth.invoke("work", "now"),
        "delayed": hearth.result(delayed),
        "workflow": hearth.result(workflow),
        "permanent": permanent,
        "mapped": [result == expected for result, expected in zip(hearth.map("echo", payloads), results, strict=True)],
        "errors": [
            conflict.code,
            error_of(hearth.result, permanent).code,
            error_of(hearth.complete_callback, "flow", "other", "approval").code,
            error_of(hearth.Client(space="default").invoke, "work").code,
        ],
    }


async def work(payload, context):
    if payload == "permanent":
        raise hearth.PermanentError("no such order")
    if payload == "later" and context.attempt == 1:
        raise hearth.RetryAfter(3)
    await hearth.aio.invoke("sink", {"tag": f"nested-{payload}"})
    return {"attempt": context.attempt, "group": context.group, "deadline": round(context.deadline * 1000)}


def sink(payload, context):
    run = {"tag": payload["tag"], "id": context.id, "group": context.group, "trace": context.headers.get("traceparent")}
    with open(os.environ["RUNS"], "a") as file:
        file.write(json.dumps(run) + "\n")


def echo(payload, context):
    return payload.encode() if payload == "bytes" else payload


def fill():
    """Overfills the queue of a paused function."""
    try:
        hearth.enqueue_many("paused", [hearth.Job({"tag": f"fill-{n}", "padding": PADDING}) for n in range(100)])
        raise AssertionError("the queue accepted everything")
    except hearth.BatchError as error:
        outcomes = {f"fill-{n}": error.accepted.get(n, "rejected") for n in range(100)}
    # The queue's limit is approximate, so a few more jobs may fit.
    for tag in (f"single-{n}" for n in range(100)):
        try:
            outcomes[tag] = hearth.enqueue("paused", {"tag": tag, "padding": PADDING}, timeout=2)
        except hearth.Error as error:
            assert (error.code, error.may_have_run) == ("overloaded", False), error
            return {**outcomes, tag: "rejected"}
    raise AssertionError("the queue accepted every single job")


def produce(number):
    """Queues jobs until the node dies. Producers with keys then send their last job to the other node."""
    other = hearth.Client(os.environ["OTHER_NODE"], token=os.environ["HEARTH_TOKEN"], space="team")
    outcomes = {}
    for n in range(5000):
        tag = f"stream-{number}-{n}"
        key = tag if number % 2 else None
        try:
            outcomes[tag] = hearth.enqueue("sink", {"tag": tag}, key=key, timeout=2)
        except hearth.Error as error:
            outcomes[tag] = "unknown" if error.may_have_run else "rejected"
            if key:
                outcomes[tag] = other.enqueue("sink", {"tag": tag}, key=key)
            if error.code in ("unreachable", "interrupted"):
                return outcomes
    raise AssertionError("the node was not killed")


def stream():
    """Runs the producers, and a `map` that goes on until they have noticed the node's death."""
    urls = [os.environ["HEARTH_FUNCTIONS_API"], os.environ["OTHER_NODE"]]
    client = hearth.Client(urls, token=os.environ["HEARTH_TOKEN"], space="team")
    with ThreadPoolExecutor(4) as pool:
        producers = [pool.submit(produce, number) for number in range(4)]
        numbers = takewhile(lambda number: number < 20 or not all(producer.done() for producer in producers), count())
        results = list(client.map("echo", numbers, in_flight=10))
    assert len(results) >= 20 and results == list(range(len(results))), results
    return {tag: outcome for producer in producers for tag, outcome in producer.result().items()}


if len(sys.argv) > 1:
    print(json.dumps({"fill": fill, "stream": stream}[sys.argv[1]]()))
else:
    hearth.serve({"caller": caller, "work": work, "sink": sink, "paused": sink, "echo": echo})
