"""The program that test_serve.py starts. The payload selects the handler's behaviour."""

import asyncio
import dataclasses
import sys

import hearth

loops = set()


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
        case "loops":
            return len(loops)
    return repr(payload)


async def asynchronous(payload, context):
    loops.add(asyncio.get_running_loop())
    return blocking(payload, context)


hearth.serve({"blocking": blocking, "async-one": asynchronous})
print("stopped")
