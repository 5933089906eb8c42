"""The site of the shop."""

# mypy: allow-untyped-decorators

import hashlib
import html
import os
from pathlib import Path
from string import Template

import hearth
import uvicorn
from catalog import PRODUCTS
from fastapi import FastAPI, Request, WebSocket
from fastapi.responses import HTMLResponse

TITLE = os.environ.get("TITLE", "Shop")
PAGE = Template(Path(__file__).with_name("page.html").read_text(encoding="utf-8"))

app = FastAPI()


@app.get("/", response_class=HTMLResponse)
async def page() -> str:
    products = "".join(f"<li>{html.escape(name)}: {cents / 100:.2f} €</li>" for name, cents in PRODUCTS.items())
    return PAGE.substitute(title=html.escape(TITLE), products=products)


@app.get("/healthz")
async def health() -> dict[str, bool]:
    return {"ok": True}


@app.put("/files/{name}")
async def upload(name: str, request: Request) -> dict[str, str | int]:
    """Reads a file piece by piece, and keeps only its size and hash."""
    digest, size = hashlib.sha256(), 0
    async for piece in request.stream():
        digest.update(piece)
        size += len(piece)
    file: dict[str, str | int] = {"name": name, "size": size, "sha256": digest.hexdigest()}
    with hearth.trace(request.headers):
        await hearth.aio.emit("file.uploaded", file)
    return file


@app.websocket("/ws")
async def chat(socket: WebSocket) -> None:
    await socket.accept()
    await socket.send_text(f"Welcome to {TITLE}")
    async for text in socket.iter_text():
        await socket.send_text(f"You said: {text}")


if __name__ == "__main__":
    uvicorn.run(app, host=os.environ.get("HOST", "0.0.0.0"), port=int(os.environ["PORT"]), access_log=False)
