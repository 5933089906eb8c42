"""Polling."""

from aws_durable_execution_sdk_python.config import Duration, JitterStrategy
from aws_durable_execution_sdk_python.waits import WaitForConditionConfig, WaitStrategyConfig, create_wait_strategy

from .common import Codec, caught, fail, step

PREFIXED = Codec(lambda state: f"state:{state}", lambda text: text.removeprefix("state:"))


def poll(ctx, start, check, is_pending, name=None, seconds=1, serdes=None, attempts=10):
    strategy = WaitStrategyConfig(is_pending, attempts, Duration(seconds), backoff_rate=1, jitter_strategy=JitterStrategy.NONE)
    config = WaitForConditionConfig(create_wait_strategy(strategy), start, serdes)
    return ctx.wait_for_condition(lambda state, _: check(state), config, name)


def count(ctx, end, start=0, **options):
    return poll(ctx, start, lambda number: number + 1, lambda number: number < end, **options)


def advance(job):
    attempts = job["attempts"] + 1
    return {"status": "DONE" if attempts >= 2 else "PENDING", "attempts": attempts}


CASES = {
    "6-1": count,
    "6-2": lambda ctx, start: poll(ctx, start, lambda number: number, lambda number: number < 5),
    "6-3": lambda ctx, end: count(ctx, end, name="poll-status"),
    "6-4": lambda ctx, end: count(ctx, end, start=5),
    "6-5": lambda ctx, end: count(ctx, end, seconds=2),
    "6-6": lambda ctx, start: count(ctx, 100, start, attempts=3),
    "6-7": lambda ctx, _: poll(ctx, 0, fail, bool),
    "6-8": lambda ctx, _: caught(lambda: poll(ctx, 0, fail, bool)),
    "6-9": lambda ctx, _: poll(ctx, {"status": "PENDING", "attempts": 0}, advance, lambda job: job["status"] == "PENDING"),
    "6-10": lambda ctx, _: poll(ctx, 0, lambda _: None, bool),
    "6-11": lambda ctx, _: poll(ctx, "", lambda text: text + "x", lambda text: len(text) < 2, serdes=PREFIXED),
    "6-12": lambda ctx, end: step(ctx, 10 * count(ctx, end)),
    "6-13": lambda ctx, _: count(ctx, 4, start=count(ctx, 2)),
}
