"""The application of compare.py, for uvicorn."""

import asyncio
import hashlib
import os

from fastapi import FastAPI, Request, Response
from fastapi.responses import FileResponse, PlainTextResponse, StreamingResponse

app = FastAPI(default_response_class=PlainTextResponse)


@app.api_route("/pid", methods=["GET", "POST"])
async def pid():
    return str(os.getpid())


@app.api_route("/digest", methods=["GET", "POST", "PUT", "PATCH", "DELETE"])
async def digest(request: Request):
    return f"{request.method} {hashlib.sha256(await request.body()).hexdigest()}"


@app.post("/json")
async def parse(value: dict):
    return str(len(value))


@app.get("/query")
async def query(q: str):
    return q


@app.get("/header")
async def header(request: Request, name: str):
    return request.headers.get(name, "")


@app.api_route("/status", methods=["GET", "POST"])
async def status(code: int):
    return Response(status_code=code, headers={"location": "/pid"})


@app.api_route("/raise", methods=["GET", "POST"])
async def fail():
    raise RuntimeError("on purpose")


@app.api_route("/file", methods=["GET", "HEAD"])
async def file():
    return FileResponse(os.environ["FILE"])


@app.get("/slow")
async def slow():
    await asyncio.sleep(0.3)
    return "late"


@app.get("/stream")
async def stream(count: int, cut: bool = False):
    async def pieces():
        for _ in range(count):
            yield "piece\n"
            await asyncio.sleep(0.02)
        if cut:
            raise RuntimeError("on purpose")

    return StreamingResponse(pieces())
