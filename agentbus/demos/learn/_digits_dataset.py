"""A data set of handwritten digits, its partition among learners, and a small neural network that classifies it.

The data set is Optical Recognition of Handwritten Digits, with 1,797 images of 8 x 8 pixels.
``agentbus/demos/data/LICENSE.txt`` gives its source.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

type Floats = NDArray[np.floating[Any]]

FILE = Path(__file__).parents[1] / "data" / "digits.csv.gz"
TRAINING = 1437
"""The number of training images. The other images are the test set."""
HIDDEN = 32
"""The number of neurons in the hidden layer."""


class Images(NamedTuple):
    """A set of images, one in each row.

    Attributes:
        x: 64 pixels each, from 0 to 1.
        y: the digits that they show.
    """

    x: Floats
    y: NDArray[np.int64]


def load(kind: str = "f4") -> tuple[Images, Images]:
    """Return the training images and the test images, always in the same order.

    Args:
        kind: the dtype of the pixels, and so of everything computed from them: ``"f4"`` or ``"f8"``.
    """
    table = np.loadtxt(FILE, delimiter=",", dtype=np.int64)
    np.random.default_rng(0).shuffle(table)
    x, y = (table[:, :-1] / 16).astype(kind), table[:, -1]
    return Images(x[:TRAINING], y[:TRAINING]), Images(x[TRAINING:], y[TRAINING:])


def parts(images: Images, learners: int, *, iid: bool = True, seed: int = 0) -> list[Images]:
    """Partition the images among the learners.

    Args:
        images: the images to partition.
        learners: the number of learners.
        iid: whether to partition at random. Otherwise each learner gets two shards of the images sorted by digit, and
            so sees two to four digits (McMahan et al. 2017, "Communication-Efficient Learning of Deep Networks from
            Decentralized Data").
        seed: the seed of the random choice.
    """
    rng = np.random.default_rng(seed)
    count = len(images.y)
    order = rng.permutation(count) if iid else np.argsort(images.y, kind="stable")
    owners = np.arange(2 * learners) // 2
    owner = (owners if iid else rng.permutation(owners))[np.arange(count) * 2 * learners // count]
    return [Images(images.x[order[owner == each]], images.y[order[owner == each]]) for each in range(learners)]


def start(kind: str = "f4", seed: int = 0) -> list[Floats]:
    """Return the initial weights: the matrix and the biases of each of the two layers."""
    rng = np.random.default_rng(seed)
    return [
        array.astype(kind)
        for size, after in ((64, HIDDEN), (HIDDEN, 10))
        for array in (rng.normal(0.0, np.sqrt(2 / size), (size, after)), np.zeros(after))
    ]


def train(
    weights: Sequence[Floats], images: Images, *, epochs: int = 1, rate: float = 0.1, batch: int = 16, seed: int = 0
) -> tuple[list[Floats], float]:
    """Run stochastic gradient descent. Return the new weights, and the mean cross-entropy of the last epoch.

    Args:
        weights: the initial weights, which are not changed.
        images: the training data.
        epochs: how often each image is seen.
        rate: the learning rate.
        batch: the number of images in each step.
        seed: the seed for shuffling the images.
    """
    new, rng, loss = [each.copy() for each in weights], np.random.default_rng(seed), 0.0
    out = new[2]
    for _ in range(epochs):
        loss, order = 0.0, rng.permutation(len(images.y))
        for at in range(0, len(order), batch):
            chosen = order[at : at + batch]
            x, rows, y = images.x[chosen], np.arange(len(chosen)), images.y[chosen]
            hidden, wrong = _read(new, x)
            loss -= float(np.log(wrong[rows, y] + 1e-9).sum()) / len(order)
            wrong[rows, y] -= 1
            wrong /= len(chosen)
            back = (wrong @ out.T) * (hidden > 0)
            steps = x.T @ back, back.sum(0), hidden.T @ wrong, wrong.sum(0)
            for array, step in zip(new, steps, strict=True):
                np.subtract(array, rate * step, out=array)
    return new, loss


def accuracy(weights: Sequence[Floats], images: Images) -> float:
    """Return the fraction of the images that the network classifies correctly."""
    return float((_read(weights, images.x)[1].argmax(1) == images.y).mean())


def _read(weights: Sequence[Floats], x: Floats) -> tuple[Floats, Floats]:
    """The hidden layer, and the probability of each digit."""
    matrix, offset, out, last = weights
    hidden: Floats = np.maximum(x @ matrix + offset, 0)
    scores: Floats = hidden @ out + last
    shares: Floats = np.exp(scores - scores.max(1, keepdims=True))
    return hidden, shares / shares.sum(1, keepdims=True)
