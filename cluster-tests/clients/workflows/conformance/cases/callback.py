"""Callbacks."""

import json
from datetime import datetime

from aws_durable_execution_sdk_python.config import CallbackConfig, Duration

from .common import Codec, caught, step, then_wait


def create(ctx, name, timeout=0, heartbeat=0, serdes=None):
    return ctx.create_callback(name, CallbackConfig(Duration(timeout), Duration(heartbeat), serdes))


def result(ctx, name, **options):
    return create(ctx, name, **options).result()


def after_step(ctx, name, **options):
    callback = create(ctx, name, **options)
    step(ctx, "notified")
    return callback.result()


def parse_message(text):
    message = json.loads(text)
    return message | {"timestamp": int(datetime.fromisoformat(message["timestamp"]).timestamp())}


def doubled(ctx, name):
    count = result(ctx, name, serdes=Codec(decode=int))
    return {"count": count, "doubled": 2 * count}


def both_open(ctx, names, order):
    callbacks = [create(ctx, name) for name in names]
    return [callbacks[index].result() for index in order]


CASES = {
    "4-1": result,
    "4-2": lambda ctx, _: result(ctx, "approval"),
    "4-3": lambda ctx, name: result(ctx, name, timeout=5),
    "4-4": lambda ctx, name: result(ctx, name, heartbeat=5),
    "4-5": lambda ctx, name: result(ctx, name, heartbeat=10),
    "4-6": result,
    "4-7": after_step,
    "4-8": lambda ctx, name: after_step(ctx, name, timeout=5),
    "4-9": lambda ctx, name: then_wait(ctx, create(ctx, name), 5).result(),
    "4-10": lambda ctx, name: then_wait(ctx, create(ctx, name), 5).result(),
    "4-11": lambda ctx, name: then_wait(ctx, create(ctx, name, timeout=3), 6).result(),
    "4-12": lambda ctx, name: then_wait(ctx, result(ctx, name), 2),
    "4-13": lambda ctx, name: then_wait(ctx, caught(lambda: result(ctx, name)), 2),
    "4-14": lambda ctx, name: then_wait(ctx, caught(lambda: result(ctx, name, timeout=3)), 2),
    "4-15": lambda ctx, name: {"received": result(ctx, name, serdes=Codec(decode=parse_message))},
    "4-16": doubled,
    "4-17": lambda ctx, names: [result(ctx, name) for name in names],
    "4-18": lambda ctx, names: both_open(ctx, names, [0, 1]),
    "4-19": lambda ctx, names: both_open(ctx, names, [1, 0]),
}
