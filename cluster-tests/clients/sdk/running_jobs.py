"""A job that works until it is stopped or the file `finish` exists. See running_jobs.rs."""

import os
import time
from pathlib import Path
from typing import Any

import hearth

STATE = Path(os.environ["STATE"])


def note(event: str) -> None:
    with (STATE / "events").open("a") as events:
        print(event, file=events)


def work(name: str | None, context: hearth.Context) -> Any:
    if not name or context.last_progress:
        note(f"{name} resumes")
        return {"process": os.getpid(), "resumed": context.last_progress}
    note(f"{name} starts")
    context.progress("started")
    while not context.cancelled and not (STATE / "finish").exists():
        time.sleep(0.05)
    print("marked", name)
    os.write(1, f"unmarked {name}\n".encode() if name == "raw" else b"")
    # This outlasts the pause before a retry.
    time.sleep(2 if name == "slow" else 0)
    context.progress("stopped")
    note(f"{name} ends")
    return {"process": os.getpid()}


hearth.serve(work)
