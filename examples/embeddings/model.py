"""Embeds text with sentence-transformers/all-MiniLM-L6-v2. Run this file to download the model.

It uses the model's ONNX build, which needs no PyTorch.
"""

from functools import cache
from pathlib import Path

import numpy
import onnxruntime
from tokenizers import CompiledTokenizer, Tokenizer, Truncation

REPOSITORY = "Xenova/all-MiniLM-L6-v2"
DIRECTORY = Path(__file__).with_name(".model")
TOKENS_MAX = 256


@cache
def load() -> tuple[CompiledTokenizer, onnxruntime.InferenceSession]:
    tokenizer = Tokenizer.from_file(str(DIRECTORY / "tokenizer.json")).compile()
    options = onnxruntime.SessionOptions()
    # Hearth uses more cores by starting more instances.
    options.intra_op_num_threads = 1
    return tokenizer, onnxruntime.InferenceSession(DIRECTORY / "onnx/model.onnx", options)


def embed(text: str) -> numpy.ndarray:
    """Returns the mean of the tokens' vectors, scaled to length 1."""
    tokenizer, session = load()
    ids = numpy.array([tokenizer.encode(text, padding=None, truncation=Truncation(TOKENS_MAX)).ids], numpy.int64)
    inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
    vector: numpy.ndarray = session.run(["last_hidden_state"], inputs)[0][0].mean(axis=0)
    vector /= numpy.linalg.norm(vector)
    return vector


if __name__ == "__main__":
    from huggingface_hub import hf_hub_download

    for name in ("tokenizer.json", "onnx/model.onnx"):
        hf_hub_download(REPOSITORY, name, local_dir=DIRECTORY)
