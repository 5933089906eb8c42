"""Calls of other functions. The target is durable, since each case expects the ARN of its execution."""

import json
import os

from aws_durable_execution_sdk_python.config import InvokeConfig

from .common import Codec, caught, step, then_wait

TARGET = os.environ["TARGET"]


def echo(ctx, payload, name=None, **config):
    """Checks the result, which most of these cases do not."""
    result = ctx.invoke(TARGET, payload, name, InvokeConfig(**config))
    assert result == payload, f"the target returned {result!r:.200}"
    return result


def failing(ctx):
    return ctx.invoke(TARGET, "fail")


CASES = {
    "5-1": lambda ctx, text: echo(ctx, text),
    "5-2": lambda ctx, event: echo(ctx, event["payload"], event["name"]),
    "5-3": lambda ctx, event: echo(ctx, event),
    "5-4": lambda ctx, _: echo(ctx, None),
    "5-5": lambda ctx, _: failing(ctx),
    "5-6": lambda ctx, _: caught(lambda: failing(ctx)),
    "5-7": lambda ctx, _: len(echo(ctx, "x" * 1_000_000)),
    "5-8": lambda ctx, event: echo(ctx, event["payload"], tenant_id=event["tenantId"]),
    "5-9": lambda ctx, _: then_wait(ctx, echo(ctx, "cached")),
    "5-10": lambda ctx, _: then_wait(ctx, caught(lambda: failing(ctx))),
    "5-11": lambda ctx, _: echo(ctx, step(ctx, "prepared")),
    "5-12": lambda ctx, _: step(ctx, echo(ctx, "called").upper()),
    "5-13": lambda ctx, _: ctx.run_in_child_context(lambda inner: echo(inner, "nested")),
    "5-14": lambda ctx, _: [echo(ctx, "first"), echo(ctx, "second")],
    "5-15": lambda ctx, event: ctx.invoke(TARGET, event, config=InvokeConfig(Codec(lambda value: json.dumps(value).upper()))),
    "5-16": lambda ctx, text: ctx.invoke(TARGET, text, config=InvokeConfig(serdes_result=Codec(decode=str.upper))),
}
