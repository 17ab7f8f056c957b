"""Labels a text by the similarity of its embedding to the descriptions of the labels.

Needs ``pip install onnxruntime "tokenizers>=1" huggingface_hub``. The first run downloads MiniLM, which has 90 MB.
"""
# These packages are not in the development environment.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import numpy as np
import onnxruntime
from huggingface_hub import constants as hub_settings
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

REPOSITORY = "Xenova/all-MiniLM-L6-v2"
DESCRIPTIONS = {
    "invoice": "an invoice that asks for the payment of an amount",
    "contract": "a contract in which two parties agree on terms",
    "complaint": "a complaint about a product that is damaged or does not work",
}


class EmbeddingModel:
    """Returns the most similar label of a text, and the cosine similarity. Several threads may call it at once."""

    def __init__(self) -> None:
        onnxruntime.disable_telemetry_events()
        hub_settings.HF_HUB_DISABLE_TELEMETRY = True
        self._session = onnxruntime.InferenceSession(hf_hub_download(REPOSITORY, "onnx/model.onnx"))
        self._tokenizer = Tokenizer.from_file(hf_hub_download(REPOSITORY, "tokenizer.json")).compile()
        self._embeddings = {label: self._embed(text) for label, text in DESCRIPTIONS.items()}

    def __call__(self, text: str) -> tuple[str, float]:
        embedding = self._embed(text)
        similarities = {label: float(other @ embedding) for label, other in self._embeddings.items()}
        return max(similarities.items(), key=lambda item: item[1])

    def _embed(self, text: str) -> np.ndarray:
        """Return the mean of the tokens' vectors, with length 1. The tokenizer reads the first 128 tokens."""
        tokens = self._tokenizer.encode(text)
        inputs = {"input_ids": tokens.ids, "attention_mask": tokens.attention_mask, "token_type_ids": tokens.type_ids}
        (vectors,) = self._session.run(
            None, {name: np.array([values], dtype=np.int64) for name, values in inputs.items()}
        )
        total = np.array(tokens.attention_mask) @ vectors[0]
        return total / np.linalg.norm(total)
