"""The site, which accepts expenses and the decisions about them."""

# mypy: allow-untyped-decorators

import os
from dataclasses import asdict, dataclass
from typing import Annotated, Any

import hearth
import uvicorn
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from pydantic import Field

app = FastAPI(title="{{name}}", docs_url="/")


@dataclass
class Expense:
    id: Annotated[str, Field(pattern=r"^[A-Za-z0-9_-]{1,64}$")]
    cents: int


@dataclass
class Decision:
    approved: bool


@app.post("/expenses", status_code=202)
def submit(expense: Expense) -> dict[str, str]:
    # With the expense's ID as the key, a repeated request creates no second job or workflow.
    hearth.enqueue("receipt", asdict(expense), key=expense.id)
    return {"workflow": hearth.enqueue("approval", asdict(expense), key=expense.id)}


@app.post("/expenses/{id}/decision", status_code=204)
def decide(id: str, decision: Decision) -> None:
    hearth.complete_callback("approval", id, "decision", "approved" if decision.approved else "rejected")


@app.exception_handler(hearth.Error)
def report_error(request: Request, error: hearth.Error) -> JSONResponse:
    print(error)
    return JSONResponse({"error": error.code}, error.status if error.status in (404, 409, 422) else 503)


@app.middleware("http")
async def continue_trace(request: Request, call_next: Any) -> Any:
    with hearth.trace(request.headers):
        return await call_next(request)


if __name__ == "__main__":
    uvicorn.run(app, host=os.environ.get("HOST", "0.0.0.0"), port=int(os.environ["PORT"]), access_log=False)
