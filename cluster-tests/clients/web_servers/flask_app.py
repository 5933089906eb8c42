"""The application of compare.py, for gunicorn."""

import hashlib
import os
import time

from flask import Flask, request, send_file

app = Flask(__name__)


@app.route("/pid", methods=["GET", "POST"])
def pid():
    return str(os.getpid())


@app.route("/digest", methods=["GET", "POST", "PUT", "PATCH", "DELETE"])
def digest():
    return f"{request.method} {hashlib.sha256(request.get_data()).hexdigest()}"


@app.post("/json")
def parse():
    return str(len(request.get_json()))


@app.get("/query")
def query():
    return request.args["q"]


@app.get("/header")
def header():
    return request.headers.get(request.args["name"], "")


@app.route("/status", methods=["GET", "POST"])
def status():
    return "", int(request.args["code"]), {"location": "/pid"}


@app.route("/raise", methods=["GET", "POST"])
def fail():
    raise RuntimeError("on purpose")


@app.get("/file")
def file():
    return send_file(os.environ["FILE"])


@app.get("/slow")
def slow():
    time.sleep(0.3)
    return "late"


@app.get("/stream")
def stream():
    def pieces(count, cut):
        for _ in range(count):
            yield "piece\n"
            time.sleep(0.02)
        if cut:
            raise RuntimeError("on purpose")

    return pieces(int(request.args["count"]), "cut" in request.args)
