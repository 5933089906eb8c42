"""Hearth's library for Python 3.10 and later: calls functions, queues jobs, emits events and serves handlers.

This file is the whole library. To update it, run `hearth sdk python > hearth.py`.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import inspect
import json
import logging
import os
import random
import re
import select
import signal
import socket
import socketserver
import ssl
import sys
import threading
import time
import traceback
import zlib
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Coroutine, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, fields, is_dataclass
from datetime import date, datetime, timezone
from datetime import time as time_of_day
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from http.server import BaseHTTPRequestHandler
from itertools import accumulate
from math import ceil
from pathlib import Path, PurePath
from typing import Any, Concatenate, ParamSpec, TextIO, TypeVar
from urllib.parse import quote, unquote, urlencode, urlsplit
from uuid import UUID

_ATTEMPTS = 5
_BATCH_LEN_MAX = 1000
_DECOMPRESSED_BYTES_MAX = 64 << 20
_PROGRESS_BYTES_MAX = 4096
_LINE_LEN_MAX = 64 << 10
# The payloads that `map` sends in one request, and the payloads and unread results beyond which it queues no more jobs.
_MAP_BATCH_BYTES = 1 << 20
_MAP_BYTES_MAX = 256 << 20
# Default timeouts in seconds: for requests that only store something, and for those that wait for a function.
_SHORT = 60.0
_LONG = 900.0
_CONNECT_TIMEOUT = 10.0
# How long a node holds a request for a result. Proxies commonly wait 30 s or more for a response.
_WAIT_MAX = 20.0
# Some proxies close a connection that was idle for 5 s, and a request that is sent just then has an unknown outcome.
_IDLE_TIMEOUT = 4.0
_IDLE_CONNECTIONS_MAX = 100
_FINAL_STATUSES = ("succeeded", "failed", "cancelled", "expired")
# With this charset, a node treats a result as bytes even if it happens to be valid UTF-8.
_BYTES_TYPE = "application/octet-stream; charset=binary"
# The AWS_ENDPOINT_URL_LAMBDA that a node gives a workflow. The key in its path replaces a signature.
_INSTANCE_ENDPOINT = r"http://[^/]+/lambda/[0-9a-f]{64}"

_log = logging.getLogger("hearth")
_trace: ContextVar[Mapping[str, str] | None] = ContextVar("hearth.trace", default=None)
_output: ContextVar[_Output | None] = ContextVar("hearth.output", default=None)

_P = ParamSpec("_P")
_T = TypeVar("_T")

Key = str | int | UUID


class Error(Exception):
    """A call failed. Unless `may_have_run` is set, nothing ran or was stored, so it is safe to repeat the call."""

    def __init__(self, message: str, code: str = "", status: int | None = None, may_have_run: bool = False, retry_after: float = 0):
        super().__init__(message)
        self.code = code
        self.status = status
        self.may_have_run = may_have_run
        self.retry_after = retry_after


class BatchError(Error):
    """A batch was not fully accepted. `accepted` maps the indexes of jobs to execution IDs, and `rejected` to errors."""

    def __init__(self, accepted: dict[int, str], rejected: dict[int, Error]):
        index, first = next(iter(rejected.items()))
        message = f"{len(accepted)} of {len(accepted) + len(rejected)} jobs were accepted; job {index}: {first}"
        may_have_run = bool(accepted) or any(error.may_have_run for error in rejected.values())
        super().__init__(message, first.code, first.status, may_have_run, first.retry_after)
        self.accepted = accepted
        self.rejected = rejected

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.accepted, self.rejected)


class PermanentError(Exception):
    """Raise this in a handler to fail without further attempts."""


class RetryAfter(Exception):
    """Raise this in a handler to fail this attempt, and delay the next one by at least `seconds`."""

    def __init__(self, seconds: float, message: str = "the handler asked for a delay"):
        super().__init__(message)
        self.seconds = max(0, ceil(seconds))


@dataclass(frozen=True)
class Job:
    """An item of `enqueue_many`. It has the same options as `enqueue`."""

    payload: Any = None
    key: Key | None = None
    group: Key | None = None
    delay: float | None = None


@dataclass(frozen=True)
class Status:
    """The current state of a job or workflow."""

    status: str  # One of accepted, queued, running, succeeded, failed, cancelled and expired.
    is_finished: bool
    attempts: int = 0
    progress: Any = None  # The last value that the handler passed to `context.progress`.
    error: str | None = None


@dataclass
class Context:
    """Describes the invocation that a handler is running. Tests can create one with only the fields that they need."""

    id: str = ""  # The ID of the job or event, which is the same for all of its attempts.
    attempt: int | None = None  # Counts from 1. Only jobs have it.
    group: str | None = None
    deadline: float | None = None  # When the node stops waiting, comparable with time.time().
    event_type: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict)  # The names are in lower case.
    cancelled: bool = False  # Becomes true when the job is cancelled or times out. A blocking handler should then return.
    last_progress: Any = None  # The last value that this attempt or an earlier one passed to `progress`.

    def __post_init__(self) -> None:
        self._writer: _ProgressWriter | None = None

    def __getstate__(self) -> dict[str, Any]:
        """A copy, such as one in another process, cannot store progress."""
        return {**vars(self), "_writer": None}

    def progress(self, value: Any) -> None:
        """Reports a job's progress as a JSON value of up to 4 KiB. It returns at once, and the newest value is stored every second."""
        body = _encode(value)
        if len(body) > _PROGRESS_BYTES_MAX:
            raise ValueError(f"the progress has {len(body)} bytes of JSON, expected at most {_PROGRESS_BYTES_MAX}")
        self.last_progress = value
        if self._writer:
            self._writer.update(body)


@dataclass(frozen=True)
class Call:
    """A call that `fake` recorded. `name` is the function or the event type."""

    method: str
    name: str
    payload: Any = None
    key: Key | None = None
    group: Key | None = None
    delay: float | None = None
    callback: str | None = None


class _AsyncIO:
    """Waits without blocking the event loop."""

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def run(self, action: Callable[[], _T]) -> _T:
        # The loop's default executor has few threads, which the program may be using.
        executor = ThreadPoolExecutor(1)
        try:
            return await asyncio.wrap_future(executor.submit(action))
        finally:
            executor.shutdown(wait=False)

    async def wait(self, descriptor: int, is_write: bool, timeout: float) -> None:
        """Returns when a socket is ready, and after `timeout` at the latest."""
        loop = asyncio.get_running_loop()
        woken = loop.create_future()

        def wake() -> None:
            if not woken.done():
                woken.set_result(None)

        try:
            (loop.add_writer if is_write else loop.add_reader)(descriptor, wake)
        except NotImplementedError:
            # The default loop on Windows cannot watch a socket.
            return await self.run(lambda: _poll(descriptor, is_write, min(timeout, 1)))
        timer = loop.call_later(timeout, wake)
        try:
            await woken
        finally:
            timer.cancel()
            (loop.remove_writer if is_write else loop.remove_reader)(descriptor)


class _BlockingIO(_AsyncIO):
    """Its coroutines never suspend, so they run without an event loop."""

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def run(self, action: Callable[[], _T]) -> _T:
        return action()

    async def wait(self, descriptor: int, is_write: bool, timeout: float) -> None:
        _poll(descriptor, is_write, timeout)


class AsyncClient:
    """Calls a node. Without `url`, it finds the node, the token and the space in the environment.

    Given the URLs of several nodes, it moves to the next one after a temporary failure.
    """

    _io = _AsyncIO()

    def __init__(
        self, url: str | Sequence[str] | None = None, *, events_url: str | None = None, token: str | None = None, space: str | None = None
    ):
        self._urls = _listed(url)
        self._url_index = 0
        self._events_url = events_url
        self._token = token
        self._space = space

    async def invoke(self, function: str, payload: Any = None, *, timeout: float = _LONG) -> Any:
        """Runs a function and returns its result."""
        if _fake:
            return _fake.record(Call("invoke", function, _copy(payload)))
        body = _encode({"function_name": function, "payload": payload})
        reply = await self._request("POST", "/invoke", body, _after(timeout), is_invocation=True)
        return _decode(reply, "result")

    async def enqueue(
        self,
        function: str,
        payload: Any = None,
        *,
        key: Key | None = None,
        group: Key | None = None,
        delay: float | None = None,
        timeout: float = _SHORT,
    ) -> str:
        """Queues a job or starts a workflow, and returns its ID. Calls with the same idempotency `key` share one execution."""
        job = Job(payload, key, group, delay)
        body = _encode({"function_name": function, "async": True, **_item(job)})
        if _fake:
            return _fake.enqueue(function, job)
        return _execution_id(await self._request("POST", "/invoke", body, _after(timeout), is_idempotent=key is not None))

    async def enqueue_many(self, function: str, jobs: Iterable[Job], *, timeout: float = _SHORT) -> list[str]:
        """Queues jobs and returns their IDs in order. Raises BatchError unless all were accepted. `timeout` is per 1,000 jobs."""
        jobs = list(jobs)
        chunks = [jobs[start : start + _BATCH_LEN_MAX] for start in range(0, len(jobs), _BATCH_LEN_MAX)]
        # Encode everything first, so that an invalid job cannot interrupt a partly sent batch.
        bodies = [_encode({"function_name": function, "items": [_item(job) for job in chunk]}) for chunk in chunks]
        if _fake:
            return [_fake.enqueue(function, job) for job in jobs]
        accepted: dict[int, str] = {}
        rejected: dict[int, Error] = {}
        for chunk, body in zip(chunks, bodies, strict=True):
            start = len(accepted) + len(rejected)
            indexes = range(start, start + len(chunk))
            try:
                # Later jobs must not overtake a rejected job of their group.
                if rejected:
                    raise Error("not sent, because an earlier job was rejected", "not_sent")
                has_keys = all(job.key is not None for job in chunk)
                reply = await self._request("POST", "/invoke/batch", body, _after(timeout), is_idempotent=has_keys)
            except Error as error:
                rejected.update(dict.fromkeys(indexes, error))
                continue
            for index, outcome in zip(indexes, reply["results"], strict=True):
                try:
                    accepted[index] = _execution_id(outcome)
                except Error as error:
                    rejected[index] = error
        if rejected:
            raise BatchError(accepted, rejected)
        return list(accepted.values())

    async def map(
        self,
        function: str,
        payloads: Iterable[Any] | AsyncIterable[Any],
        *,
        key: Key | None = None,
        in_flight: int = _BATCH_LEN_MAX,
        return_errors: bool = False,
        timeout: float = _LONG,
    ) -> AsyncGenerator[Any, None]:
        """Runs a job for each payload, and yields the results in order. Jobs are queued as you iterate, up to `in_flight` ahead.

        A job that does not succeed raises Error, or yields it with `return_errors`. Repeating a call with the same `key` and payloads
        reuses its jobs. `timeout` is for each result.
        """
        if not isinstance(in_flight, int) or in_flight < 1:
            raise ValueError(f"in_flight is {in_flight!r}, expected a positive integer")
        prefix = os.urandom(12).hex() if key is None else _check_key(key)
        jobs = _number_jobs(payloads, prefix)
        outcomes = _fake.map(function, jobs) if _fake else _Map(self, function, jobs, in_flight, timeout).outcomes()
        try:
            async for outcome in outcomes:
                if isinstance(outcome, Error) and not return_errors:
                    raise outcome
                yield outcome
        except Error as error:
            error.may_have_run = True  # Other jobs may have been queued.
            raise
        finally:
            await outcomes.aclose()
            await jobs.aclose()

    async def emit(
        self, event_type: str, data: Any = None, *, key: Key | None = None, group: Key | None = None, timeout: float = _SHORT
    ) -> None:
        """Sends an event to its subscribers. Events with the same type and idempotency `key` are queued once."""
        if not re.fullmatch(r"[\w.:/-]+", event_type, re.ASCII) or event_type in ("http", "invoke"):
            raise ValueError(f"the event type is {event_type!r}, expected letters, digits and .-_:/, and not http or invoke")
        headers = {"event": event_type}
        if key is not None:
            # The node removes the quotes, which protect spaces and quotes at the ends of the key.
            headers["idempotency-key"] = f'"{_check_key(key)}"'
        if group is not None:
            headers["ce-partitionkey"] = quote(_text(group), safe="")
        if _fake:
            _fake.record(Call("emit", event_type, _copy(data), key, group))
            return
        await self._request("POST", "/", _encode(data), _after(timeout), headers=headers, is_idempotent=key is not None)

    async def result(self, execution: str, *, timeout: float = _LONG) -> Any:
        """Waits for a job or workflow and returns its result. Raises Error if it did not succeed."""
        if _fake:
            return _fake.result(execution)
        deadline = _after(timeout)
        for pause in _pauses(deadline):
            await self._io.sleep(pause)
            path = f"{self._execution(execution)}?wait={_duration(_remaining(deadline))}"
            found = await self._request("GET", path, None, deadline + 1, is_idempotent=True, is_persistent=True)
            if found["status"] in _FINAL_STATUSES:
                return await self._read_result(execution, found, deadline)
        raise Error(f"execution {execution} has not finished after {timeout} s", "timeout", may_have_run=True)

    async def status(self, execution: str, *, timeout: float = _SHORT) -> Status:
        """Returns the status and the progress of a job or workflow, without waiting for it."""
        if _fake:
            return _fake.status(execution)
        return _status(await self._request("GET", self._execution(execution), None, _after(timeout), is_idempotent=True))

    async def cancel(self, execution: str, *, timeout: float = _SHORT) -> Status:
        """Cancels a job or workflow, and returns its status. A job stays `running` until its handler has stopped."""
        if _fake:
            return _fake.cancel(execution)
        return _status(await self._request("DELETE", self._execution(execution), None, _after(timeout), is_idempotent=True))

    async def complete_callback(self, workflow: str, key: Key, name: str, result: Any = None, *, timeout: float = _SHORT) -> None:
        """Completes the callback `name` of the workflow that was started with `key`. A result that is not a string becomes JSON text."""
        if _fake:
            _fake.record(Call("complete_callback", workflow, _copy(result), key, callback=name))
            return
        body = b"" if result is None else result.encode() if isinstance(result, str) else _encode(result)
        deadline = _after(timeout)
        path = await self._find_callback(workflow, key, name, deadline)
        await self._request("POST", f"{path}/succeed", body, max(deadline, _after(1)), is_idempotent=True)

    async def fail_callback(self, workflow: str, key: Key, name: str, message: str, *, timeout: float = _SHORT) -> None:
        """Like `complete_callback`, but the workflow receives an error."""
        if _fake:
            _fake.record(Call("fail_callback", workflow, message, key, callback=name))
            return
        deadline = _after(timeout)
        path = await self._find_callback(workflow, key, name, deadline)
        await self._request("POST", f"{path}/fail", _encode({"ErrorMessage": message}), max(deadline, _after(1)), is_idempotent=True)

    async def _read_result(self, execution: str, found: Mapping[str, Any], deadline: float) -> Any:
        """Returns the result in the record of a finished execution, or downloads it if it is large."""
        if found["status"] != "succeeded":
            error = found.get("error") or {"code": found["status"], "message": "no reason was recorded"}
            raise Error(f"execution {execution} has status {found['status']}: {error['message']}", error["code"], may_have_run=True)
        stored = found.get("result") or {"truncated": True}
        if not stored.get("truncated"):
            return _decode(stored, "value")
        if "url" not in stored:
            raise Error(f"execution {execution} succeeded, but its full result is not stored", "result_incomplete", may_have_run=True)
        path = f"{self._execution(execution)}/result"
        deadline = max(deadline, _after(_SHORT))
        body = await self._request("GET", path, None, deadline, is_idempotent=True, is_persistent=True, is_download=True)
        if stored.get("encoding") == "base64":
            return body
        return json.loads(body) if _is_json(stored.get("contentType", "")) else body.decode()

    async def _find_callback(self, workflow: str, key: Key, name: str, deadline: float) -> str:
        """Returns the path of a callback. Waits if the workflow has not created it yet."""
        base = self._executions()
        query = f"{base}?function={quote(workflow.partition(':')[0], safe='')}&name={_workflow_name(_check_key(key))}&"
        subject = f"workflow {workflow} with key {key!r}"
        for pause in _pauses(deadline):
            await self._io.sleep(pause)
            executions = await self._list(query, "executions", deadline)
            if not executions:
                raise Error(f"there is no {subject}", "not_found", 404)
            execution = executions[0]
            try:
                operations = await self._list(f"{base}/{execution['id']}/operations?", "operations", deadline)
            except Error as error:
                # A workflow that waits for its group has no operations yet.
                if error.code != "not_found":
                    raise
                operations = []
            # The SDKs' wait_for_callback gives the name to the callback's parent.
            parents = {item["id"] for item in operations if item.get("subType") == "WaitForCallback" and item.get("name") == name}
            callbacks = [item for item in operations if item.get("callbackId") and not item.get("discarded")]
            named = [item for item in callbacks if item.get("name") == name or item.get("parentId") in parents]
            pending = [item for item in named if item["status"] == "STARTED"]
            if len(pending) > 1:
                raise Error(f"{subject} is waiting for {len(pending)} callbacks named {name!r}", "conflict", 409)
            if named:
                return f"{base}/callbacks/{(pending or named)[-1]['callbackId']}"
            if execution["status"] in _FINAL_STATUSES:
                raise Error(f"{subject} has finished without a callback named {name!r}", "not_found", 404)
        raise Error(f"{subject} has not created a callback named {name!r} in time", "timeout")

    async def _list(self, path: str, name: str, deadline: float) -> list[Any]:
        items: list[Any] = []
        cursor = ""
        deadline = max(deadline, _after(1))
        while True:
            page = await self._request("GET", f"{path}limit=1000{cursor}", None, deadline, is_idempotent=True)
            items += page[name]
            if page.get("next") is None:
                return items
            cursor = f"&after={page['next']}"

    def _settings(self) -> tuple[list[str], str | None, str | None, str | None]:
        """Returns the functions URLs, the events URL, the token and the space."""
        if self._urls:
            return self._urls, self._events_url, self._token, self._space or "default"
        env = os.environ.get
        token = self._token or env("HEARTH_TOKEN")
        space = self._space or env("HEARTH_SPACE")
        if url := env("HEARTH_URL"):
            return [url], url, token, space
        if not token and (file := env("HEARTH_TOKEN_FILE")):
            token = Path(file).read_text().strip()
        return _listed(env("HEARTH_FUNCTIONS_API")), self._events_url or env("HEARTH_EVENTS_API"), token, space or "default"

    def _execution(self, execution: str) -> str:
        return f"{self._executions()}/{quote(_text(execution), safe='')}"

    def _executions(self) -> str:
        *_, space = self._settings()
        if not space:
            raise Error("HEARTH_SPACE is not set: upgrade the node, or add it to the function's env", "not_configured")
        return f"/v1/spaces/{quote(space, safe='')}/executions"

    async def _request(
        self,
        method: str,
        path: str,
        body: bytes | None,
        deadline: float,
        *,
        headers: Mapping[str, str] | None = None,
        is_idempotent: bool = False,
        is_invocation: bool = False,
        is_persistent: bool = False,
        is_download: bool = False,
    ) -> Any:
        """Sends a request, and retries it while that is safe. A persistent request is retried until its deadline, to outlast an outage."""
        functions_urls, events_url, token, space = self._settings()
        urls, variable = (_listed(events_url), "HEARTH_EVENTS_API") if path == "/" else (functions_urls, "HEARTH_FUNCTIONS_API")
        if not urls:
            raise Error(f"no node is configured: outside a function, set {variable}; in tests, use hearth.fake()", "not_configured")
        headers = {**(_trace.get() or {}), **(headers or {})}
        if token:
            headers["authorization"] = f"Bearer {token}"
        if space and not path.startswith("/v1/"):
            headers["space"] = space
        may_have_run = False
        attempt = 1
        while True:
            url_index = self._url_index
            pool = _pool(urls[url_index % len(urls)], os.getpid())
            # A machine that has lost power closes no connections.
            attempt_deadline = min(deadline, _after(_SHORT)) if is_persistent else deadline
            try:
                response = await pool.send(self._io, method, path, headers, body, attempt_deadline)
                if is_download and response.status == 200:
                    return response.body
                return _parse_reply(response, is_event=path == "/", is_invocation=is_invocation)
            except Error as error:
                is_safe = is_idempotent or not error.may_have_run
                # A later rejection does not undo an earlier attempt.
                may_have_run = error.may_have_run = method != "GET" and (may_have_run or error.may_have_run)
                pause = max(error.retry_after, 0.1 * 2 ** min(attempt, _ATTEMPTS)) * random.uniform(1, 1.25)
                is_temporary = error.status in (None, 429, 503) or (is_idempotent and error.status in (502, 504))
                if is_temporary:
                    self._url_index = url_index + 1
                if not is_safe or not is_temporary or (attempt == _ATTEMPTS and not is_persistent) or _after(pause) >= deadline:
                    raise
                if attempt == _ATTEMPTS:
                    _log.warning("hearth: %s; retrying until the timeout", error)
            await self._io.sleep(pause)
            attempt += 1


class _BlockingClient(AsyncClient):
    _io = _BlockingIO()


def _complete(coroutine: Awaitable[_T]) -> _T:
    """Runs a coroutine that never suspends."""
    try:
        next(coroutine.__await__())
    except StopIteration as stop:
        value: _T = stop.value
        return value
    raise AssertionError("a blocking call was suspended")


def _blocking(method: Callable[Concatenate[AsyncClient, _P], Coroutine[Any, Any, _T]]) -> Callable[Concatenate[Client, _P], _T]:
    def call(client: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return _complete(method(client._inner, *args, **kwargs))

    call.__name__, call.__doc__ = method.__name__, method.__doc__
    return call


def _blocking_generator(
    method: Callable[Concatenate[AsyncClient, _P], AsyncGenerator[_T, None]],
) -> Callable[Concatenate[Client, _P], Generator[_T, None, None]]:
    def call(client: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> Generator[_T, None, None]:
        values = method(client._inner, *args, **kwargs)
        try:
            while True:
                yield _complete(anext(values))
        except StopAsyncIteration:
            return
        finally:
            _complete(values.aclose())

    call.__name__, call.__doc__ = method.__name__, method.__doc__
    return call


class Client:
    """Has the methods of AsyncClient as blocking calls. It is safe to share between threads, and across a fork."""

    def __init__(
        self, url: str | Sequence[str] | None = None, *, events_url: str | None = None, token: str | None = None, space: str | None = None
    ):
        self._inner = _BlockingClient(url, events_url=events_url, token=token, space=space)

    invoke = _blocking(AsyncClient.invoke)
    enqueue = _blocking(AsyncClient.enqueue)
    enqueue_many = _blocking(AsyncClient.enqueue_many)
    map = _blocking_generator(AsyncClient.map)
    emit = _blocking(AsyncClient.emit)
    result = _blocking(AsyncClient.result)
    status = _blocking(AsyncClient.status)
    cancel = _blocking(AsyncClient.cancel)
    complete_callback = _blocking(AsyncClient.complete_callback)
    fail_callback = _blocking(AsyncClient.fail_callback)


def _listed(urls: str | Sequence[str] | None) -> list[str]:
    return [urls] if urls and isinstance(urls, str) else list(urls or ())


aio = AsyncClient()
_client = Client()
invoke = _client.invoke
enqueue = _client.enqueue
enqueue_many = _client.enqueue_many
map = _client.map
emit = _client.emit
result = _client.result
status = _client.status
cancel = _client.cancel
complete_callback = _client.complete_callback
fail_callback = _client.fail_callback


@contextmanager
def trace(headers: Mapping[str, str]) -> Iterator[None]:
    """Makes the calls in this block continue the trace of a request with these headers. `serve` does this for its handlers."""
    found = {name.lower(): value for name, value in headers.items() if name.lower() in ("traceparent", "tracestate")}
    previous = _trace.set({name: value for name, value in found.items() if value.isascii() and value.isprintable()})
    try:
        yield
    finally:
        _trace.reset(previous)


async def _number_jobs(payloads: Iterable[Any] | AsyncIterable[Any], prefix: str) -> AsyncGenerator[Job, None]:
    index = 0
    if isinstance(payloads, Iterable):
        for index, payload in enumerate(payloads):
            yield Job(payload, f"{prefix}-{index}")
    else:
        async for payload in payloads:
            yield Job(payload, f"{prefix}-{index}")
            index += 1


@dataclass
class _MapJob:
    item: bytes  # The job's JSON in a batch. It is emptied once the node has decided on the job.
    size: int
    read_at: float
    execution: str = ""
    outcome: Mapping[str, Any] | Error | None = None  # The record of the finished execution, or why there is none.


class _Map:
    """The state of one call of `map`: a window of the jobs that were read from the input, and whose results were not yielded yet."""

    def __init__(self, client: AsyncClient, function: str, jobs: AsyncGenerator[Job, None], in_flight: int, timeout: float):
        self._client = client
        self._function = function
        self._input: AsyncGenerator[Job, None] | None = jobs
        self._input_error: Exception | None = None
        self._in_flight = in_flight
        self._timeout = timeout
        self._window: deque[_MapJob] = deque()
        self._window_bytes = 0
        self._unsent: list[_MapJob] = []
        self._batch_bytes = _MAP_BATCH_BYTES
        self._resend_at = 0.0

    async def outcomes(self) -> AsyncGenerator[Any, None]:
        """Yields each job's result or Error. If the input fails, the earlier jobs are yielded before its exception is raised."""
        while job := await self._wait_for_first():
            self._window.popleft()
            self._window_bytes -= job.size
            outcome = job.outcome
            if isinstance(outcome, Mapping):
                try:
                    outcome = await self._client._read_result(job.execution, outcome, _after(self._timeout))
                except Error as error:
                    outcome = error
            yield outcome
        if self._input_error:
            raise self._input_error

    async def _wait_for_first(self) -> _MapJob | None:
        started = time.monotonic()
        while True:
            # Results that are ready go first, unless the cluster could run out of work while the caller handles them.
            if len(self._window) <= self._in_flight // 2 or self._window[0].outcome is None:
                await self._read_input()
                await self._send()
            if not self._window:
                return None
            first = self._window[0]
            deadline = max(started, first.read_at) + self._timeout
            if first.outcome is None:
                await self._collect(deadline)
            if first.outcome is not None:
                return first
            if time.monotonic() >= deadline:
                subject = f"execution {first.execution} has not finished" if first.execution else "the next job was not accepted"
                raise Error(f"{subject} after {self._timeout} s", "timeout")

    def _has_capacity(self) -> bool:
        return self._input is not None and len(self._window) < self._in_flight and self._window_bytes < _MAP_BYTES_MAX

    async def _read_input(self) -> None:
        """Reads one batch. If the input is slow, the batch is smaller, so that its first jobs start soon."""
        if self._unsent:
            return
        flush_at = _after(0.1)
        bytes_max = self._window_bytes + self._batch_bytes
        while self._input and self._has_capacity():
            try:
                item = _encode(_item(await anext(self._input)))
            except Exception as error:
                self._input = None
                self._input_error = None if isinstance(error, StopAsyncIteration) else error
                return
            job = _MapJob(item, len(item), time.monotonic())
            self._window.append(job)
            self._window_bytes += job.size
            self._unsent.append(job)
            if len(self._unsent) == _BATCH_LEN_MAX or self._window_bytes >= bytes_max or job.read_at >= flush_at:
                return

    async def _send(self) -> None:
        """Queues one batch. Jobs that are rejected temporarily, as by a full queue, are sent again later."""
        if not self._unsent or time.monotonic() < self._resend_at:
            return
        sizes = accumulate(job.size for job in self._unsent)
        batch = self._unsent[: max(1, sum(size <= self._batch_bytes for size in sizes))]
        body = b'{"function_name":%b,"items":[%b]}' % (_encode(self._function), b",".join(job.item for job in batch))
        try:
            outcomes = (await self._post("/invoke/batch", body, _after(self._timeout)))["results"]
        except Error as error:
            if error.status != 413:
                raise
            if len(batch) > 1:
                self._batch_bytes = sum(job.size for job in batch) // 2
            else:
                self._unsent.pop(0).outcome = error
            return
        for job, outcome in zip(batch, outcomes, strict=True):
            try:
                job.execution = _execution_id(outcome)
            except Error as error:
                if error.status in (429, 502, 503, 504):
                    if not self._resend_at:
                        _log.warning("hearth: %s; retrying until the timeout", error)
                    self._resend_at = _after(max(error.retry_after, 0.5))
                    continue
                job.outcome = error
            job.item = b""
        self._unsent = [job for job in self._unsent if job.item]

    async def _collect(self, deadline: float) -> None:
        """Reads the records of finished jobs. It waits for one until more jobs can be sent."""
        wait = _remaining(min(deadline, self._resend_at) if self._unsent else 0 if self._has_capacity() else deadline)
        # A node that is shutting down responds without waiting.
        repeat_at = _after(min(wait, 0.25))
        unread = [job for job in self._window if job.execution and job.outcome is None][:_BATCH_LEN_MAX]
        if unread:
            body = _encode({"ids": [job.execution for job in unread], "wait": _duration(wait)})
            reply = await self._post(f"{self._client._executions()}/results", body, deadline)
            outcomes: dict[str, Any] = {found["id"]: found for found in reply["finished"]}
            for execution in reply["missing"]:
                outcomes[execution] = Error(f"the record of execution {execution} was removed", "not_found", 404, may_have_run=True)
            for job in unread:
                job.outcome = outcomes.get(job.execution)
                # Unread results take up storage in the cluster, which deletes them early if it is full.
                if isinstance(job.outcome, Mapping):
                    result_bytes = (job.outcome.get("result") or {}).get("bytes", 0)
                    job.size += result_bytes
                    self._window_bytes += result_bytes
            if outcomes:
                return
        await self._client._io.sleep(_remaining(repeat_at))

    async def _post(self, path: str, body: bytes, deadline: float) -> Any:
        return await self._client._request("POST", path, body, max(deadline, _after(0)) + 1, is_idempotent=True, is_persistent=True)


@dataclass
class _Response:
    status: int
    headers: dict[str, str]  # The names are in lower case, and the values of a repeated header are on separate lines.
    body: bytes


@lru_cache(maxsize=64)
def _pool(url: str, process_id: int) -> _Pool:
    """A forked process gets its own pool, because it would read its parent's responses from a shared connection."""
    return _Pool(url)


class _Pool:
    """Keeps the connections to one URL. Threads and event loops can share it."""

    def __init__(self, url: str):
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"the node's URL is {url!r}, expected http:// or https:// and a host")
        self._host = parts.netloc
        self._is_tls = parts.scheme == "https"
        self._address = (parts.hostname, parts.port or (443 if self._is_tls else 80))
        self._prefix = parts.path.rstrip("/")
        self._idle: deque[_Connection] = deque(maxlen=_IDLE_CONNECTIONS_MAX)
        self._tls: ssl.SSLContext | None = None
        self._tls_lock = threading.Lock()

    async def send(
        self, io: _AsyncIO, method: str, path: str, headers: Mapping[str, str], body: bytes | None, deadline: float
    ) -> _Response:
        """Sends a request once. If a connection fails after that, nobody can tell whether the request arrived."""
        lines = [f"{method} {self._prefix}{path} HTTP/1.1", f"host: {self._host}", *(f"{name}: {value}" for name, value in headers.items())]
        if body is not None:
            lines += ["content-type: application/json", f"content-length: {len(body)}"]
        if not "".join(lines).isprintable():
            raise ValueError("the URL, the token or the space contains a control character")
        request = "\r\n".join([*lines, "", ""]).encode() + (body or b"")
        if time.monotonic() >= deadline:
            raise Error("the timeout expired before the request was sent", "timeout")
        try:
            connection = self._take_idle() or await io.run(lambda: self._connect(deadline))
        except OSError as error:
            raise Error(f"cannot connect to {self._host}: {error}", "unreachable") from error
        try:
            return await connection.exchange(io, request, deadline)
        except (OSError, EOFError, ValueError) as error:
            # The other connections have probably failed too, and would use up the remaining attempts.
            self._idle.clear()
            code = "timeout" if isinstance(error, TimeoutError) else "interrupted"
            raise Error(f"no response from {self._host}: {error}", code, may_have_run=True) from error
        finally:
            if connection.idle_since is None:
                connection.close()
            else:
                self._idle.append(connection)

    def _take_idle(self) -> _Connection | None:
        try:
            while not (connection := self._idle.pop()).is_usable():
                connection.close()
        except IndexError:
            return None
        return connection

    def _connect(self, deadline: float) -> _Connection:
        with self._tls_lock:
            # Loading the CA certificates takes as long as a hundred calls.
            if self._is_tls and not self._tls:
                self._tls = ssl.create_default_context()
        sock = socket.create_connection(self._address, min(max(_remaining(deadline), 0.001), _CONNECT_TIMEOUT))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return _Connection(self._tls.wrap_socket(sock, server_hostname=self._address[0]) if self._tls else sock)


class _Connection:
    """An HTTP/1.1 connection for blocking and async calls. With http.client, each async call would need a thread."""

    def __init__(self, sock: socket.socket):
        self._socket = sock
        self._buffer = bytearray()
        self._io = _AsyncIO()
        self._deadline = 0.0
        self.idle_since: float | None = None  # Set only after a complete exchange that leaves the connection open.
        sock.setblocking(False)

    def close(self) -> None:
        self._socket.close()

    __del__ = close

    def is_usable(self) -> bool:
        """Checks before a request that the server has neither closed the connection nor sent anything."""
        if self.idle_since is None or time.monotonic() - self.idle_since > _IDLE_TIMEOUT:
            return False
        try:
            self._socket.recv(1)
        except OSError as error:
            return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
        return False

    async def exchange(self, io: _AsyncIO, request: bytes, deadline: float) -> _Response:
        self._io = io
        self._deadline = deadline
        self.idle_since = None
        unsent = memoryview(request)
        # A node that rejects a large body responds and closes the connection before it has read all of it.
        with suppress(ConnectionError, ssl.SSLError):
            while unsent:
                unsent = unsent[await self._when_ready(self._socket.send, unsent, is_write=True) :]
        status = 100
        while status < 200:
            version, status, headers = _parse_head(await self._read_until(b"\r\n\r\n"))
        can_reuse = not unsent and version == "HTTP/1.1" and "close" not in headers.get("connection", "").lower()
        if status in (204, 304):
            body = b""
        elif "chunked" in headers.get("transfer-encoding", "").lower():
            body = await self._read_chunks()
        elif "content-length" in headers:
            body = await self._read(int(headers["content-length"]))
        else:
            can_reuse = False
            body = await self._read_to_end()
        if can_reuse and not self._buffer:
            self.idle_since = time.monotonic()
        return _Response(status, headers, body)

    async def _read_chunks(self) -> bytes:
        chunks = []
        while length := int((await self._read_until(b"\r\n")).partition(b";")[0], 16):
            chunks.append(await self._read(length))
            await self._read_until(b"\r\n")
        while await self._read_until(b"\r\n"):
            pass  # A trailer.
        return b"".join(chunks)

    async def _read_to_end(self) -> bytes:
        with suppress(EOFError):
            while True:
                await self._receive()
        return bytes(self._buffer)

    async def _read_until(self, separator: bytes) -> bytes:
        while (end := self._buffer.find(separator)) < 0:
            if len(self._buffer) > _LINE_LEN_MAX:
                raise ValueError("the response is not HTTP")
            await self._receive()
        return (await self._read(end + len(separator)))[:end]

    async def _read(self, length: int) -> bytes:
        while len(self._buffer) < length:
            await self._receive()
        content = bytes(self._buffer[:length])
        del self._buffer[:length]
        return content

    async def _receive(self) -> None:
        received = await self._when_ready(self._socket.recv, 64 << 10, is_write=False)
        if not received:
            raise EOFError("the connection was closed")
        self._buffer += received

    async def _when_ready(self, operation: Callable[[Any], _T], argument: Any, *, is_write: bool) -> _T:
        while remaining := _remaining(self._deadline):
            try:
                return operation(argument)
            except BlockingIOError:
                needs_write = is_write
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
                needs_write = isinstance(error, ssl.SSLWantWriteError)
            await self._io.wait(self._socket.fileno(), needs_write, min(remaining, _LONG))
        raise TimeoutError("the timeout expired")


def _poll(descriptor: int, is_write: bool, timeout: float) -> None:
    # Windows has no poll, and elsewhere select fails for descriptors from 1024.
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(descriptor, select.POLLOUT if is_write else select.POLLIN)
        poll.poll(timeout * 1000)
    else:
        select.select([] if is_write else [descriptor], [descriptor] if is_write else [], [], timeout)


def _parse_head(head: bytes) -> tuple[str, int, dict[str, str]]:
    """Returns the version, the status and the headers of a response."""
    status_line, *lines = head.decode(errors="replace").split("\r\n")
    found = re.match(r"(HTTP/1\.[01]) (\d{3})", status_line)
    if not found:
        raise ValueError("the response is not HTTP")
    headers: dict[str, str] = {}
    for line in lines:
        name, _, value = line.partition(":")
        name = name.lower()
        headers[name] = f"{headers[name]}\n{value.strip()}" if name in headers else value.strip()
    return found[1], int(found[2]), headers


def _parse_reply(response: _Response, *, is_event: bool, is_invocation: bool) -> Any:
    for warning in response.headers.get("x-hearth-warning", "").splitlines():
        _log.warning("hearth: %s", warning)
    text = response.body.decode(errors="replace")
    try:
        reply = json.loads(text or "null")
    except ValueError:
        reply = None
    status = response.status
    # Only events, callbacks and progress are confirmed without a body.
    if status < 300 and (isinstance(reply, dict) or (not text and (status == 204 or is_event))):
        return reply
    reason = response.headers.get("x-hearth-error", "")
    code = reason.partition(";")[0] or "unexpected_response"
    # A 503 can follow a write whose outcome is unknown, and a proxy can send one after it has forwarded the request.
    is_refused = (400 <= status < 500) or reason == "overloaded;queue" or (is_invocation and bool(reason) and status == 503)
    is_refused = is_refused or code in ("start_failed", "image_not_found", "unreachable")
    message = reply.get("error") if isinstance(reply, dict) else None
    raise Error(f"{code} ({status}): {message or text.strip()[:500]}", code, status, not is_refused, _retry_after(response))


def _retry_after(response: _Response) -> int:
    delay = response.headers.get("retry-after", "")
    return int(delay) if delay.isdecimal() else 0


def _to_json(value: Any) -> Any:
    """Converts a value that the json module does not know."""
    if isinstance(value, UUID | Decimal | PurePath):
        return str(value)
    if isinstance(value, date | time_of_day):
        return value.isoformat()
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Job):
        raise TypeError("a Job is not a payload; pass it to enqueue_many")
    if isinstance(value, bytes | bytearray | memoryview):
        raise TypeError("JSON cannot contain bytes; encode them as base64, or return them as a handler's whole result")
    if not isinstance(value, type):
        if is_dataclass(value):
            return {item.name: getattr(value, item.name) for item in fields(value)}
        # Pydantic models, with the names from which the same model can be parsed.
        if hasattr(value, "model_dump"):
            return value.model_dump(mode="json", by_alias=True)
        # The arrays and numbers of NumPy and PyTorch.
        if hasattr(value, "tolist"):
            return value.tolist()
    raise TypeError(f"a value of type {type(value).__name__} has no JSON form")


_encoder = json.JSONEncoder(allow_nan=False, separators=(",", ":"), default=_to_json)


def _encode(value: Any) -> bytes:
    return _encoder.encode(value).encode()


def _is_json(content_type: str) -> bool:
    return content_type.partition(";")[0].strip().lower().endswith(("/json", "+json"))


def _copy(value: Any) -> Any:
    return json.loads(_encode(value))


def _decode(reply: Mapping[str, Any], name: str) -> Any:
    return base64.b64decode(reply[name]) if reply.get("encoding") == "base64" else reply.get(name)


def _text(value: Any) -> Any:
    """Converts the usual types of IDs to strings."""
    return str(value) if isinstance(value, int | UUID) and not isinstance(value, bool) else value


def _check_key(key: Key) -> str:
    text = _text(key)
    if not isinstance(text, str) or not re.fullmatch(r"[ -~]{1,255}", text):
        raise ValueError(f"the key is {key!r}, expected an integer, a UUID, or a string of 1 to 255 printable ASCII characters")
    return text


def _item(job: Job) -> dict[str, Any]:
    key = None if job.key is None else _check_key(job.key)
    options = {"idempotency_key": key, "group": _text(job.group), "delay_seconds": job.delay}
    return {"payload": job.payload, **{name: value for name, value in options.items() if value is not None}}


def _status(found: Mapping[str, Any]) -> Status:
    error = (found.get("error") or {}).get("message")
    return Status(found["status"], found["status"] in _FINAL_STATUSES, found.get("attemptsMade", 0), found.get("progress"), error)


def _execution_id(outcome: Mapping[str, Any]) -> str:
    if error := outcome.get("error"):
        code, status = error["code"], error["status"]
        raise Error(f"{code} ({status}): {error['message']}", code, status, status >= 500, error.get("retry_after_seconds") or 0)
    if outcome.get("status") == "cancelled":
        raise Error(f"the key belongs to execution {outcome['execution']}, which was cancelled; use a new key", "cancelled")
    return str(outcome["execution"])


def _workflow_name(key: str) -> str:
    """Derives a workflow's name from its idempotency key, as the node does."""
    if re.fullmatch(r"[\w-]{1,64}", key, re.ASCII):
        return key
    return "key-" + hashlib.sha256(len(key).to_bytes(8, "big") + key.encode()).hexdigest()[:32]


def _after(seconds: float) -> float:
    return time.monotonic() + seconds


def _remaining(deadline: float) -> float:
    return max(0.0, deadline - time.monotonic())


def _duration(wait: float) -> str:
    return f"{ceil(min(wait, _WAIT_MAX) * 1000)}ms"


def _pauses(deadline: float) -> Iterator[float]:
    """Yields the pause before each request, so that they start up to a second apart. A request that waited needs no pause after it."""
    interval = 0.05
    pause = 0.0
    while True:
        next_at = _after(pause + interval)
        yield pause
        if not _remaining(deadline):
            return
        pause = _remaining(min(next_at, deadline))
        interval = min(interval * 1.5, 1)


def durable_options() -> dict[str, Any]:
    """Returns the options for `durable_execution` that make AWS's SDK store its checkpoints with plain HTTP requests.

    These take less CPU time than boto3. Outside a Hearth workflow, such as on AWS, the options are empty and the SDK keeps its own client.
    """
    endpoint = re.fullmatch(_INSTANCE_ENDPOINT, os.environ.get("AWS_ENDPOINT_URL_LAMBDA", ""))
    return {"boto3_client": _DurableClient(endpoint[0])} if endpoint else {}


class _DurableError(Error):
    @property
    def response(self) -> dict[str, Any]:
        """The fields of botocore's errors, from which the SDK decides whether the invocation or the whole workflow fails."""
        return {"Error": {"Code": self.code, "Message": str(self)}, "ResponseMetadata": {"HTTPStatusCode": self.status}}


class _DurableClient:
    """Implements the two methods of boto3's Lambda client that the SDK calls. Threads can share it."""

    def __init__(self, endpoint: str):
        self._endpoint = endpoint

    def checkpoint_durable_execution(self, *, DurableExecutionArn: str, **fields: Any) -> Any:
        # The node applies a checkpoint once, however often it arrives with the same client token.
        fields.setdefault("ClientToken", os.urandom(16).hex())
        return self._request(DurableExecutionArn, "checkpoint", _encode(fields))

    def get_durable_execution_state(self, *, DurableExecutionArn: str, **fields: Any) -> Any:
        query = urlencode({name: value for name, value in fields.items() if value is not None}, quote_via=quote)
        return self._request(DurableExecutionArn, f"state?{query}", None)

    def _request(self, arn: str, operation: str, body: bytes | None) -> Any:
        """Sends a POST, or a GET if there is no body. Both are idempotent, so every temporary failure is retried."""
        path = f"/2025-12-01/durable-executions/{quote(arn, safe='')}/{operation}"
        deadline = _after(_SHORT)
        for attempt in range(1, _ATTEMPTS + 1):
            try:
                return _parse_durable_reply(self._send(path, body, deadline))
            except _DurableError as error:
                is_temporary = error.status is None or error.status == 429 or not 400 <= error.status < 500
                pause = max(error.retry_after, 0.025 * 2**attempt) * (1 + random.random() / 4)
                if not is_temporary or attempt == _ATTEMPTS or _after(pause) >= deadline:
                    raise
                time.sleep(pause)

    def _send(self, path: str, body: bytes | None, deadline: float) -> _Response:
        method = "GET" if body is None else "POST"
        try:
            return _complete(_pool(self._endpoint, os.getpid()).send(_BlockingIO(), method, path, {}, body, deadline))
        except Error as error:
            raise _DurableError(str(error), error.code, may_have_run=error.may_have_run) from error


def _parse_durable_reply(response: _Response) -> Any:
    try:
        reply = json.loads(response.body, object_hook=_convert_timestamps)
    except ValueError:
        reply = None
    if response.status == 200 and isinstance(reply, dict):
        return reply
    code = response.headers.get("x-amzn-errortype", "unexpected_response")
    message = (reply.get("message") or reply.get("Message")) if isinstance(reply, dict) else None
    message = message or response.body.decode(errors="replace").strip()[:500]
    raise _DurableError(f"{message} ({response.status} {code})", code, response.status, retry_after=_retry_after(response))


def _convert_timestamps(fields: dict[str, Any]) -> dict[str, Any]:
    """Replaces the API's times in seconds with datetimes. Payloads are strings in this API, so they stay as they are."""
    for name, value in fields.items():
        if name.endswith("Timestamp") and isinstance(value, int | float):
            fields[name] = datetime.fromtimestamp(value, timezone.utc)  # noqa: UP017 (datetime.UTC needs Python 3.11)
    return fields


@dataclass
class _Fake:
    results: Mapping[str, Any]
    calls: list[Call] = field(default_factory=list)
    functions: dict[str, str] = field(default_factory=dict)
    cancelled: set[str] = field(default_factory=set)

    def record(self, call: Call) -> Any:
        outcome = self.results.get(call.name)
        if isinstance(outcome, Exception):
            raise outcome
        self.calls.append(call)
        return outcome

    def enqueue(self, function: str, job: Job) -> str:
        self.record(Call("enqueue", function, _copy(job.payload), job.key, job.group, job.delay))
        execution = f"fake-{len(self.calls)}"
        self.functions[execution] = function
        return execution

    async def map(self, function: str, jobs: AsyncIterable[Job]) -> AsyncGenerator[Any, None]:
        async for job in jobs:
            try:
                outcome = self.result(self.enqueue(function, job))
            except Error as error:
                outcome = error
            yield outcome

    def result(self, execution: str) -> Any:
        if self.status(execution).status == "cancelled":
            raise Error(f"execution {execution} has status cancelled", "cancelled", may_have_run=True)
        return self.results.get(self.functions[execution])

    def status(self, execution: str) -> Status:
        if execution not in self.functions:
            raise Error(f"there is no execution {execution}", "not_found", 404)
        return Status("cancelled" if execution in self.cancelled else "succeeded", is_finished=True, attempts=1)

    def cancel(self, execution: str) -> Status:
        self.status(execution)
        self.record(Call("cancel", self.functions[execution], execution))
        self.cancelled.add(execution)
        return self.status(execution)


_fake: _Fake | None = None


@contextmanager
def fake(results: Mapping[str, Any] | None = None) -> Iterator[list[Call]]:
    """Records the calls of all clients instead of sending them. `results` maps a name to its result, or to an exception to raise."""
    global _fake
    previous, _fake = _fake, _Fake(results or {})
    try:
        yield _fake.calls
    finally:
        _fake = previous


Handler = Callable[[Any, Context], Any]


def serve(handlers: Handler | Mapping[str, Handler]) -> None:
    """Serves a handler, or the one that has this function's name. After SIGTERM, it returns once running handlers have finished."""
    handler = handlers if callable(handlers) else _select(handlers)
    _mark_streams()
    signals: list[int] = []
    previous = {number: signal.signal(number, lambda number, _: signals.append(number)) for number in (signal.SIGTERM, signal.SIGINT)}
    with _Server(handler) as server:
        threading.Thread(target=server.loop.run_forever, daemon=True).start()
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        # Python runs a signal's handler only between instructions, so a wait without a timeout could miss it.
        while not signals:
            time.sleep(0.1)
        # A second signal stops the process at once.
        for number, action in previous.items():
            signal.signal(number, action)
        server.is_stopping = True
        server.shutdown()
    with server.idle:
        server.idle.wait_for(lambda: server.running == 0, _LONG)


def _select(handlers: Mapping[str, Handler]) -> Handler:
    name = os.environ.get("HEARTH_FUNCTION", "")
    handler = handlers.get(name)
    if handler is None:
        raise LookupError(f"HEARTH_FUNCTION is {name!r}, expected the name of a handler: {', '.join(handlers)}")
    return handler


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, handler: Handler):
        super().__init__((os.environ.get("HOST", ""), int(os.environ.get("PORT", "8080"))), _RequestHandler)
        self.handler = handler
        # Async handlers share one loop, so that they can share connection pools and locks.
        self.loop = asyncio.new_event_loop()
        self.idle = threading.Condition()
        self.running = 0
        self.is_stopping = False
        self.stoppable: dict[str, _Run] = {}
        # Older nodes would not remove the marks. A node that sends a stop token does.
        self.marks_output = False


class _Run:
    """One call of the handler."""

    def __init__(self, server: _Server, headers: Mapping[str, str]):
        self._server = server
        self._context = _context(headers)
        self._task: asyncio.Task[Any] | None = None

    def respond(self, body: bytes) -> tuple[int, bytes, dict[str, str]]:
        """Runs the handler, and returns the status, the body and further headers."""
        context = self._context
        invocation = context.headers.get("x-hearth-invocation") if self._server.marks_output else None
        with trace(context.headers), _marked_output(invocation), _stored_progress(context):
            try:
                return _encode_result(self._call(body))
            except BaseException as error:
                reply = _encode({"error": f"{type(error).__name__}: {error}"})
                if context.cancelled and not isinstance(error, Exception):
                    return 499, reply, {}
                if isinstance(error, RetryAfter):
                    return 503, reply, {"retry-after": str(error.seconds)}
                traceback.print_exc()
                return 422 if isinstance(error, PermanentError) else 500, reply, {}

    def stop(self) -> None:
        self._context.cancelled = True
        self._server.loop.call_soon_threadsafe(self._cancel_task)

    def _call(self, body: bytes) -> Any:
        value = self._server.handler(_payload(self._context.headers, body), self._context)
        if inspect.isawaitable(value):
            value, raised = asyncio.run_coroutine_threadsafe(self._settle(value), self._server.loop).result()
            if raised:
                raise raised
        return value

    async def _settle(self, awaitable: Awaitable[Any]) -> tuple[Any, BaseException | None]:
        """Returns the result or the exception, because SystemExit in a task would stop the shared loop."""
        self._task = asyncio.current_task()
        if self._context.cancelled:
            asyncio.get_running_loop().call_soon(self._cancel_task)
        try:
            return await awaitable, None
        except BaseException as error:
            return None, error

    def _cancel_task(self) -> None:
        """Cancels the task at most once, so that the handler can clean up."""
        if self._task:
            self._task.cancel()
            self._task = None


class _RequestHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def do_GET(self) -> None:
        """Responds to health checks."""
        self.reply(200, b"{}", {})

    def do_POST(self) -> None:
        with self.server.idle:
            self.server.running += 1
        try:
            headers = {name.lower(): value for name, value in self.headers.items()}
            length = headers.get("content-length", "")
            if "x-hearth-stop-reason" in headers:
                if run := self.server.stoppable.get(headers.get("x-hearth-stop-token", "")):
                    run.stop()
                self.reply(204, b"", {"connection": "close"})
            elif length.isdecimal() and len(body := self.rfile.read(int(length))) == int(length):
                self.run_handler(headers, body)
            else:
                self.reply(411, _encode({"error": "expected a complete body with Content-Length"}), {"connection": "close"})
        except ConnectionError:
            self.close_connection = True  # The node has stopped waiting.
        finally:
            with self.server.idle:
                self.server.running -= 1
                self.server.idle.notify_all()

    def run_handler(self, headers: Mapping[str, str], body: bytes) -> None:
        run = _Run(self.server, headers)
        token = headers.get("x-hearth-stop-token", "")
        try:
            if token:
                self.server.marks_output = True
                self.server.stoppable[token] = run
                # This tells the node that it can stop the run with a request, instead of replacing the instance.
                self.wfile.write(b"HTTP/1.1 102 Processing\r\nx-hearth-stoppable: true\r\n\r\n")
            self.reply(*run.respond(body))
        finally:
            self.server.stoppable.pop(token, None)

    def reply(self, status: int, body: bytes, headers: Mapping[str, str]) -> None:
        self.send_response_only(status)
        for name, value in {"content-type": "application/json", "content-length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        if self.server.is_stopping:
            self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(body)


class _ProgressWriter:
    """Stores the newest progress of a job from a thread, at most once a second."""

    def __init__(self, execution: str, attempt: int):
        self._execution = execution
        self._attempt = attempt
        self._changed = threading.Condition()
        self._unsent: bytes | None = None
        self._is_closed = False
        self._thread: threading.Thread | None = None

    def update(self, body: bytes) -> None:
        with self._changed:
            if self._unsent is None:
                self._changed.notify()
            self._unsent = body
            if not self._thread and not self._is_closed:
                self._thread = threading.Thread(target=self._run, daemon=True)
                self._thread.start()

    def close(self) -> None:
        """Stores the last value without a pause, so that the next attempt receives it."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()
        if self._thread:
            self._thread.join()

    def _run(self) -> None:
        is_last = False
        while not is_last:
            with self._changed:
                self._changed.wait_for(lambda: self._unsent or self._is_closed)
                body = self._unsent
                is_last = self._is_closed
                self._unsent = None
            needs_retry = body is not None and not self._store(body)
            with self._changed:
                if needs_retry and self._unsent is None:
                    self._unsent = body
                self._changed.wait_for(lambda: self._is_closed, 1)

    def _store(self, body: bytes) -> bool:
        """Returns False after a temporary failure. The timeout is short, because a handler that was stopped has 5 s to respond."""
        client = _client._inner
        try:
            path = f"{client._execution(self._execution)}/progress?attempt={self._attempt}"
            _complete(client._request("PUT", path, body, _after(2), is_idempotent=True))
        except Error as error:
            # After 409, the attempt is over.
            if error.status != 409:
                _log.warning("hearth: cannot store the progress of job %s: %s", self._execution, error)
            return error.code == "not_configured" or error.status in range(400, 429)
        return True


@contextmanager
def _stored_progress(context: Context) -> Iterator[None]:
    """Only jobs have a place for progress."""
    if context.attempt:
        context._writer = _ProgressWriter(context.id, context.attempt)
    try:
        yield
    finally:
        if context._writer:
            context._writer.close()


class _Output:
    """The mark for the lines of one call, and the lines that it has not finished yet."""

    def __init__(self, invocation: str):
        self.mark = f"\x1b_hearth:{invocation}\x1b\\"
        self.unfinished: dict[_MarkedStream, str] = {}
        self.is_open = True


class _MarkedStream:
    """Replaces the `write` method of a stream, so that the node can tell apart the lines of concurrent calls.

    Replacing the stream itself would miss the logging handlers that already have it.
    """

    def __init__(self, stream: TextIO):
        self._stream = stream
        self._write = stream.write
        self._is_mid_line = False

    def __call__(self, text: str) -> int:
        output = _output.get()
        if not output or not output.is_open:
            count = self._write(text)
            self._is_mid_line = not text.endswith("\n") if text else self._is_mid_line
            return count
        *lines, rest = (output.unfinished.pop(self, "") + text).split("\n")
        if len(rest) > _LINE_LEN_MAX:
            lines.append(rest)
        elif rest:
            output.unfinished[self] = rest
        if lines:
            self.write_lines(output.mark, lines)
        return len(text)

    def write_lines(self, mark: str, lines: Iterable[str]) -> None:
        # A mark counts only at the start of a line.
        start = "\n" if self._is_mid_line else ""
        self._is_mid_line = False
        self._write(start + "".join(f"{mark}{line}\n" for line in lines))
        self._stream.flush()


def _mark_streams() -> None:
    for stream in (sys.stdout, sys.stderr):
        # A program can replace the streams with objects whose methods are read-only.
        with suppress(AttributeError):
            if not isinstance(stream.write, _MarkedStream):
                stream.write = _MarkedStream(stream)  # type: ignore[method-assign]


@contextmanager
def _marked_output(invocation: str | None) -> Iterator[None]:
    output = _Output(invocation) if invocation else None
    previous = _output.set(output)
    try:
        yield
    finally:
        _output.reset(previous)
        if output:
            # A task that outlives its call no longer belongs to it.
            output.is_open = False
            for stream, rest in list(output.unfinished.items()):
                with suppress(OSError, ValueError):
                    stream.write_lines(output.mark, [rest])


def _encode_result(value: Any) -> tuple[int, bytes, dict[str, str]]:
    if isinstance(value, bytes | bytearray | memoryview):
        return 200, bytes(value), {"content-type": _BYTES_TYPE}
    try:
        return 200, _encode(value), {}
    except (TypeError, ValueError) as error:
        # Another attempt would repeat the handler's side effects, and fail in the same way.
        raise PermanentError(f"the handler's result is not JSON: {error}") from error


def _payload(headers: Mapping[str, str], body: bytes) -> Any:
    media_type = headers.get("content-type", "application/json").partition(";")[0].strip().lower()
    try:
        if headers.get("content-encoding") in ("gzip", "deflate"):
            decompressor = zlib.decompressobj(zlib.MAX_WBITS | 32)
            body = decompressor.decompress(body, _DECOMPRESSED_BYTES_MAX)
            if not decompressor.eof:
                raise ValueError("the compressed body is truncated or too large")
        if _is_json(media_type):
            return json.loads(body or b"null")
        return body.decode() if media_type.startswith("text/") else body
    except (ValueError, zlib.error) as error:
        raise PermanentError(f"the payload is not valid {media_type}: {error}") from None


def _context(headers: Mapping[str, str]) -> Context:
    attempt, timeout_ms = headers.get("x-hearth-attempt"), headers.get("x-hearth-timeout-ms")
    group = headers.get("x-hearth-group") or headers.get("ce-partitionkey")
    event_type = headers.get("ce-type")
    progress = headers.get("x-hearth-progress")
    return Context(
        id=unquote(headers.get("ce-id") or headers.get("x-hearth-invocation", "")),
        attempt=int(attempt) if attempt else None,
        group=unquote(group) if group else None,
        deadline=time.time() + int(timeout_ms) / 1000 if timeout_ms else None,
        event_type=None if event_type == "hearth.invocation" else event_type,
        headers=headers,
        last_progress=json.loads(base64.b64decode(progress)) if progress else None,
    )
