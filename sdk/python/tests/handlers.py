"""The program that test_serve.py starts. The payload selects the handler's behaviour."""

import asyncio
import dataclasses
import logging
import pickle
import sys
import time

import hearth

loops = set()
logging.basicConfig(format="%(message)s")


def blocking(payload, context):
    match payload:
        case "permanent":
            raise hearth.PermanentError("no such order")
        case "later":
            raise hearth.RetryAfter(1.5)
        case "exit":
            sys.exit("giving up")
        case "cancelled":
            raise asyncio.CancelledError
        case "odd error":
            raise ValueError(object)
        case "odd result":
            return {1, 2}
        case "hold":
            print("running", flush=True)
            return sys.stdin.readline()
        case "context":
            return dataclasses.asdict(context)
        case "bytes":
            return b"abc"
        case "progress":
            for done in range(context.last_progress or 0, 1000):
                context.progress(done + 1)
            pickle.dumps(context)
            raise ValueError("after the progress")
        case "log":
            print("one", "line", end="")
            logging.warning("two\nlines")
            print(" é\nunfinished", end="")
        case "until stopped":
            print("running", flush=True)
            while not context.cancelled:
                time.sleep(0.005)
            return "cleaned up"
        case "loops":
            return len(loops)
    return repr(payload)


async def asynchronous(payload, context):
    loops.add(asyncio.get_running_loop())
    if payload == "until stopped":
        print("running", flush=True)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await asyncio.sleep(0.05)
            return "cleaned up"
    return blocking(payload, context)


hearth.serve({"blocking": blocking, "async-one": asynchronous})
print("stopped")
