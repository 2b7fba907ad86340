"""Prepare a training set: deduplicate, score, shuffle at random, and cut into equal shards.

    python examples/training_set.py FOLDER [--embed]

With ``--embed``, a real model adds an embedding to each document. That downloads 90 MB, and needs
``pip install onnxruntime 'tokenizers>=1' huggingface_hub``.
"""

import argparse
import random
import zlib
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import laminar

BANDS, BAND_HASHES = 14, 8
"""Documents that share over three quarters of their word sequences probably share a band."""

EXACT = """
    create table distinct_docs as
    select * from docs where id in (select min(id) from docs group by sha256(text))
"""

# The order makes the input of the shuffle, and so the shards, the same in every run.
NEAR = """
    with firsts as (select id, min(id) over (partition by band) as first_id from bands)
    select * from distinct_docs where id not in (select id from firsts where id > first_id)
    order by id
"""


def texts_of(batch: pa.RecordBatch) -> list[str]:
    """The documents of a batch; a missing one is empty."""
    return [text or "" for text in batch["text"].to_pylist()]


def min_hash_bands(batch: pa.RecordBatch) -> pa.Table:
    """A row for each band of each document's MinHash signature."""
    shape = (2, BANDS * BAND_HASHES, 1)
    factors, offsets = np.random.default_rng(0).integers(1 << 64, size=shape, dtype=np.uint64)
    bands = []
    for text in texts_of(batch):
        words = text.lower().split()
        shingles = (" ".join(words[start : start + 5]) for start in range(max(1, len(words) - 4)))
        hashes = np.array([zlib.crc32(shingle.encode()) for shingle in shingles], np.uint64)
        signature = ((factors * hashes + offsets) >> 32).min(axis=1).astype(np.uint32)
        bands += [band.tobytes() for band in signature.reshape(BANDS, BAND_HASHES)]
    return pa.table({"id": np.repeat(batch["id"], BANDS), "band": bands})


def score(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Add the share of distinct words, which is low for spam."""
    documents = (text.split() for text in texts_of(batch))
    quality = [len(set(words)) / max(1, len(words)) for words in documents]
    return batch.append_column("quality", pa.array(quality))


class Embedder:
    """Scores and embeds documents. Each worker constructs the class, and loads the model, once."""

    MODEL = "Xenova/all-MiniLM-L6-v2"

    def __init__(self) -> None:
        import onnxruntime
        from huggingface_hub import hf_hub_download
        from tokenizers import Padding, Tokenizer, Truncation

        tokenizer = Tokenizer.from_file(hf_hub_download(self.MODEL, "tokenizer.json"))
        tokenizer.truncation = Truncation(max_length=128)
        tokenizer.padding = Padding()
        self.tokenizer = tokenizer.compile()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1  # every core has a worker
        weights = hf_hub_download(self.MODEL, "onnx/model.onnx")
        self.session = onnxruntime.InferenceSession(weights, options)

    def __call__(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        encoded = self.tokenizer.encode_batch(texts_of(batch))
        tokens = np.array([text.ids for text in encoded], np.int64)
        mask = np.array([text.attention_mask for text in encoded], np.int64)
        inputs = {"input_ids": tokens, "attention_mask": mask, "token_type_ids": 0 * tokens}
        sums = (self.session.run(None, inputs)[0] * mask[..., None]).sum(axis=1, dtype=np.float32)
        vectors = sums / np.linalg.norm(sums, axis=1, keepdims=True)
        embeddings = pa.FixedSizeListArray.from_arrays(vectors.ravel(), vectors.shape[1])
        return score(batch).append_column("embedding", embeddings)


def generated_documents() -> pa.Table:
    """500 documents, 100 copies, 50 copies with a footer, and 20 of spam."""
    rng = random.Random(0)
    texts = [" ".join(f"word{rng.randrange(5000)}" for _ in range(120)) for _ in range(500)]
    texts += texts[:100] + [f"{text} share this page" for text in texts[100:150]]
    texts += [f"buy offer{number} " * 50 for number in range(20)]
    return pa.table({"id": range(len(texts)), "text": texts})


def main(folder: Path, embed: bool) -> None:
    """Write the shards to ``folder / "shards"``."""
    with laminar.Context(inputs={"docs": generated_documents()}, workers=2) as context:
        context.sql(EXACT)
        bands = context.map_batches(min_hash_bands, "distinct_docs", into="bands")
        print(bands.rows // BANDS, "documents without exact copies")
        unique = context.sql(NEAR, out=folder / "unique")
        print(unique.rows, "without near copies")
        scorer = Embedder if embed else score
        context.map_batches(scorer, folder / "unique", batch_rows=32, out=folder / "scored")
    shards = folder / "shards"
    laminar.run_shuffle(folder / "scored", where="quality > 0.5", seed=7, partitions=3, out=shards)
    print("shards of", [pq.read_metadata(path).num_rows for path in sorted(shards.iterdir())])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Prepare a training set.")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--embed", action="store_true")
    main(**vars(parser.parse_args()))
