"""The site, which starts a job for an uploaded file and shows its progress."""

# mypy: allow-untyped-decorators

import os
from pathlib import Path
from typing import Annotated
from uuid import UUID

import hearth
import uvicorn
from fastapi import Body, FastAPI, Request, Response
from fastapi.responses import FileResponse, JSONResponse

# A vector takes 1,536 bytes, and a result can have 6 MiB by default.
DOCUMENTS_MAX = 4000

app = FastAPI()


@app.get("/")
def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.post("/jobs", status_code=202)
async def start(documents: Annotated[list[str], Body(min_length=1, max_length=DOCUMENTS_MAX)]) -> dict[str, str]:
    return {"id": await hearth.aio.enqueue("index", documents)}


@app.get("/jobs/{id}")
async def status(id: UUID) -> hearth.Status:
    return await hearth.aio.status(str(id))


@app.delete("/jobs/{id}")
async def cancel(id: UUID) -> hearth.Status:
    return await hearth.aio.cancel(str(id))


@app.get("/jobs/{id}/vectors.npy")
async def vectors(id: UUID) -> Response:
    return Response(await hearth.aio.result(str(id), timeout=60), media_type="application/octet-stream")


@app.exception_handler(hearth.Error)
def report_error(request: Request, error: hearth.Error) -> JSONResponse:
    print(error)
    return JSONResponse({"error": error.code}, error.status if error.status in (404, 409, 413) else 503)


if __name__ == "__main__":
    uvicorn.run(app, host=os.environ.get("HOST", "0.0.0.0"), port=int(os.environ["PORT"]), access_log=False)
