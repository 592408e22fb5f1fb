"""Sentence embeddings with ONNX Runtime. This file knows nothing of the cluster."""

import os
from pathlib import Path

import numpy
import onnxruntime
from huggingface_hub import snapshot_download
from tokenizers import Padding, Tokenizer, Truncation

NAME = "Xenova/all-MiniLM-L6-v2"
TOKENIZER = "tokenizer.json"
WEIGHTS = "onnx/model.onnx"
MAX_TOKENS = 256


def model_folder() -> Path:
    """The folder in ``MODEL_DIR``, or else a cached download from Hugging Face."""
    folder = Path(os.environ.get("MODEL_DIR") or snapshot_download(NAME, allow_patterns=[TOKENIZER, WEIGHTS]))
    for name in (TOKENIZER, WEIGHTS):
        if not (folder / name).is_file():
            raise FileNotFoundError(f"{folder} has no {name}: set MODEL_DIR to a folder like that of {NAME}")
    return folder.resolve()


class Model:
    def __init__(self) -> None:
        folder = model_folder()
        tokenizer = Tokenizer.from_file(str(folder / TOKENIZER))
        tokenizer.truncation = Truncation(MAX_TOKENS)
        tokenizer.padding = Padding()  # to the longest text of a batch
        self.tokenizer = tokenizer.compile()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1  # Each core has a worker of its own.
        self.session = onnxruntime.InferenceSession(folder / WEIGHTS, options)

    def __call__(self, texts: list[str]) -> list[list[float]]:
        """Return a vector of length 1 for each text."""
        encodings = self.tokenizer.encode_batch(texts)
        ids = numpy.array([each.ids for each in encodings], numpy.int64)
        mask = numpy.array([each.attention_mask for each in encodings], numpy.int64)
        inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": numpy.zeros_like(ids)}
        tokens = self.session.run(None, inputs)[0]
        sums = (tokens * mask[:, :, None]).sum(axis=1)
        vectors = sums / numpy.linalg.norm(sums, axis=1, keepdims=True)
        return vectors.tolist()
