"""Child contexts."""

import os
from pathlib import Path

from aws_durable_execution_sdk_python.config import ChildConfig

from .common import Codec, attempts, caught, crash, fail, failing_step, flaky_step, step, then_wait


def child(ctx, body, name="child", **config):
    return ctx.run_in_child_context(body, name, ChildConfig(**config))


def logged(ctx, text):
    """Logs also during a replay, so that each run of a body has a line."""
    ctx.logger.with_is_replaying(lambda: False).info(text)
    return text


def large_result(ctx, text):
    result = then_wait(ctx, child(ctx, lambda inner: step(inner, logged(inner, text)) * 40_000))
    assert result == text * 40_000
    return len(result)


def interrupted(ctx, text):
    # The repeated step has the same attempt number, so a file remembers the crash.
    marker = Path(os.environ["MARKERS"], text)

    def crash_once(_):
        if marker.exists():
            return text
        marker.touch()
        # The SDK sends the step's start in the background. This call returns after that checkpoint.
        ctx.state.create_checkpoint()
        return crash()

    return child(ctx, lambda inner: inner.step(crash_once))


def step_and_wait(ctx, text):
    return then_wait(ctx, step(ctx, text))


def child_with_step(ctx, text, **options):
    return child(ctx, lambda inner: step(inner, text), **options)


CASES = {
    "3-1": child_with_step,
    "3-2": lambda ctx, event: child_with_step(ctx, event["value"], name=event["name"]),
    "3-3": lambda ctx, text: child(ctx, lambda inner: step(inner, step(inner, text))),
    "3-4": lambda ctx, _: child(ctx, failing_step),
    "3-5": lambda ctx, text: step(ctx, caught(lambda: child(ctx, failing_step), text)),
    "3-6": lambda ctx, text: child(ctx, lambda outer: child_with_step(outer, step(outer, text)), "outer"),
    "3-7": lambda ctx, text: child(ctx, lambda inner: flaky_step(inner, 1, attempts(2), text)),
    "3-8": lambda ctx, _: child(ctx, lambda inner: failing_step(inner, 2)),
    "3-9": lambda ctx, text: then_wait(ctx, child_with_step(ctx, text)),
    "3-10": lambda ctx, text: child(ctx, lambda inner: step_and_wait(inner, text)),
    "3-11": large_result,
    "3-12": interrupted,
    "3-13": lambda ctx, text: step(ctx, child(ctx, lambda inner: then_wait(inner, text))),
    "3-14": lambda ctx, text: child_with_step(ctx, text, serdes=Codec(str.upper)),
    "3-15": lambda ctx, _: child(ctx, fail),
    "3-16": lambda ctx, _: child(ctx, lambda _: None),
    "3-17": lambda ctx, text: then_wait(ctx, child(ctx, lambda inner: logged(inner, text))),
    "3-18": lambda ctx, text: step_and_wait(ctx, child(ctx, lambda inner: step_and_wait(inner, text))),
}
