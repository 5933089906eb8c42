"""Waits."""

from aws_durable_execution_sdk_python.config import Duration

CASES = {
    "2-1": lambda ctx, _: ctx.wait(Duration(2)),
    "2-2": lambda ctx, _: ctx.wait(Duration(2), "custom_wait_name"),
    "2-3": lambda ctx, _: {"completedWaits": len([ctx.wait(Duration(2), name) for name in ["wait-1", "wait-2"]])},
    "2-4": lambda ctx, _: ctx.wait(Duration.from_minutes(1)),
    "2-5": lambda ctx, _: ctx.wait(Duration.from_hours(1)),
}
