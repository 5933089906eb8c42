"""Callbacks with a step that submits their id."""

import json

from aws_durable_execution_sdk_python.config import Duration, WaitForCallbackConfig

from .common import Codec, attempts, caught, fail, step, then_wait


def result(ctx, name, timeout=0, heartbeat=0, submit=lambda _id, _run: None, **config):
    return ctx.wait_for_callback(submit, name, WaitForCallbackConfig(Duration(timeout), Duration(heartbeat), **config))


CASES = {
    "7-1": result,
    "7-2": lambda ctx, _: result(ctx, "approval"),
    "7-3": lambda ctx, _: result(ctx, None),
    "7-4": result,
    "7-5": lambda ctx, name: result(ctx, name, timeout=3),
    "7-6": lambda ctx, name: caught(lambda: result(ctx, name)),
    "7-7": lambda ctx, name: result(ctx, name, submit=fail, retry_strategy=attempts(2)),
    "7-8": lambda ctx, name: ctx.run_in_child_context(lambda inner: result(inner, name), "wrapper"),
    "7-9": lambda ctx, _: [result(ctx, "first"), result(ctx, "second")][-1],
    "7-10": lambda ctx, name: result(ctx, step(ctx, then_wait(ctx, name))),
    "7-11": lambda ctx, name: result(ctx, name, serdes=Codec(json.dumps, json.loads))["status"],
    "7-12": lambda ctx, name: result(ctx, name, heartbeat=5),
    "7-13": lambda ctx, name: result(ctx, name, heartbeat=10),
    "7-14": lambda ctx, name: caught(lambda: result(ctx, name, timeout=3), "timed-out-handled"),
    "7-15": result,
}
