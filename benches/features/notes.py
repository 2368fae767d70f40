"""Generates small JSON values that compress about as well as an application's records."""

import json
import random
from itertools import accumulate

NOTE_WORDS = 24

_WORDS = ["".join(random.Random(rank).choices("etaoinshrdlucmfwyp", k=3 + rank % 6)) for rank in range(2000)]
# As in natural language, a word's frequency is inversely proportional to its rank.
_CUMULATIVE_WEIGHTS = list(accumulate(1 / rank for rank in range(1, len(_WORDS) + 1)))


def note(number: int) -> bytes:
    """Returns a note of about 200 bytes, which is the same in every run."""
    generator = random.Random(number)
    text = " ".join(generator.choices(_WORDS, cum_weights=_CUMULATIVE_WEIGHTS, k=NOTE_WORDS))
    fields = {"id": number, "done": number % 3 == 0, "updated": generator.getrandbits(31), "text": text}
    return json.dumps(fields, separators=(",", ":")).encode()
