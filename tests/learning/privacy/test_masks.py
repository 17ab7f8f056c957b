"""Masked sums: equal to the plain sums of the same integers, whoever drops out, and no way to see a single change."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from itertools import combinations
from random import Random

import numpy as np
import pytest

from agentbus.errors import ConfigurationError
from agentbus.learning._weight_serialization import Vector
from agentbus.learning.privacy import SchemeClient, client
from agentbus.learning.privacy._fixed_point import FixedPoint
from agentbus.learning.privacy._resolution import SINGLE
from agentbus.learning.privacy.masks import _messages as messages
from agentbus.learning.privacy.masks import _secret_sharing as secret
from agentbus.learning.privacy.masks import masks
from agentbus.learning.privacy.masks._coordinator_side import MaskedRound
from agentbus.learning.privacy.masks._learner_side import MaskedLearner

SIZE = messages.BLOCK + 5  # two blocks
NAMES = tuple(f"c{number}" for number in range(10))
SAMPLES = {name: 3**number for number, name in enumerate(NAMES)}
KEYS, SHARES, SUMS, SECRETS = range(4)

Spoil = Callable[[str, int, bytes], bytes | None]
"""Gets a learner's name, the step and the answer, and returns what arrives, if anything."""


def changes(size: int = SIZE, scale: float = 0.01) -> dict[str, Vector]:
    rng = np.random.default_rng(5)
    return {name: rng.normal(0, scale, size).astype(np.float32) for name in NAMES}


def play(given: Mapping[str, Vector], spoil: Spoil = lambda *it: it[2], threshold: int = 7) -> MaskedRound:
    server = masks(threshold).server(list(given), len(next(iter(given.values()))), SINGLE)
    learners: dict[str, SchemeClient] = {name: client("masks", name) for name in given}
    while (asked := server.ask()) is not None:
        answers: dict[str, bytes] = {}
        for name, message in asked.items():
            known = (given[name], SAMPLES[name]) if server.fits else ()
            arrived = spoil(name, message[0], learners[name].answer(message, *known))
            if arrived is not None:
                answers[name] = arrived
        server.take(answers)
    return server


def plain(given: Mapping[str, Vector], counted: tuple[str, ...], scaled: tuple[str, ...]) -> tuple[Vector, int]:
    """The sum of the same integers without masks. `scaled`: whose changes decide on the scale."""
    power = messages.scale([messages.exponent(given[name], SAMPLES[name]) for name in scaled])
    encoding = FixedPoint.of(SINGLE, len(given))
    total = np.zeros(SIZE * encoding.words + messages.LIMBS, messages.WORD)
    for name in counted:
        total += messages.words(given[name], SAMPLES[name], power, encoding)
    return messages.numbers(total, power, encoding)


@pytest.mark.parametrize("step", [KEYS, SHARES, SUMS, SECRETS])
@pytest.mark.parametrize("dropped", [(), ("c0", "c4", "c9")])
def test_masked_sum_is_the_plain_one_whoever_drops_out(step: int, dropped: tuple[str, ...]):
    given = changes()
    server = play(given, lambda name, at, answer: None if at == step and name in dropped else answer)
    left = tuple(name for name in NAMES if name not in dropped)
    counted = NAMES if step == SECRETS else left
    total, samples = server.total()
    exact, all_samples = plain(given, counted, NAMES if step > SHARES else left)
    assert tuple(server.counted) == counted
    assert server.left_out == dict.fromkeys([name for name in NAMES if name not in counted], "no answer")
    assert np.array_equal(total, exact)
    assert samples == all_samples == sum(SAMPLES[name] for name in counted)


def test_masked_sum_is_exact_when_learners_drop_out_at_different_steps():
    given, gone = changes(), {"c1": KEYS, "c2": SHARES, "c8": SUMS}
    server = play(given, lambda name, at, answer: None if gone.get(name) == at else answer)
    counted = tuple(name for name in NAMES if name not in gone)
    assert np.array_equal(server.total()[0], plain(given, counted, (*counted, "c8"))[0])


@pytest.mark.parametrize("scale", [1e-36, 0.01, 1e30])
def test_masked_mean_has_the_requested_precision(scale: float):
    given = changes(scale=scale)
    total, samples = play(given).total()
    exact = sum(SAMPLES[name] * given[name].astype(np.float64) for name in NAMES)
    largest = max(float(np.abs(change).max()) for change in given.values())
    assert np.abs(total - exact).max() / samples < largest * 2**-SINGLE


def test_masked_sum_of_no_changes_is_zero():
    total, samples = play({name: np.zeros(3, np.float32) for name in NAMES}).total()
    assert not total.any()
    assert samples == sum(SAMPLES.values())


def test_masked_changes_look_random():
    seen: list[bytes] = []
    given = dict.fromkeys(NAMES, np.ones(SIZE, np.float32))
    play(given, lambda _, step, answer: seen.append(answer) or answer if step == SUMS else answer)
    for answer in seen:
        found = np.frombuffer(answer, messages.WORD, offset=messages.HEAD + messages.POWER.size)
        assert len(np.unique(found)) > 0.999 * found.size
        assert found.mean() == pytest.approx(2**31, rel=0.02)


@pytest.mark.parametrize("step", [KEYS, SHARES, SUMS, SECRETS])
def test_masked_round_fails_with_too_few_learners(step: int):
    with pytest.raises(ValueError, match="6 learners are left, and threshold=7"):
        play(changes(4), lambda name, at, answer: None if at == step and name < "c4" else answer)


@pytest.mark.parametrize("step", [KEYS, SHARES, SUMS])
def test_masked_round_leaves_out_false_answers(step: int):
    def spoil(name: str, at: int, answer: bytes) -> bytes:
        wrong = {"c0": answer[:-1], "c1": b"\x09" + answer[1:], "c2": b""}
        return wrong.get(name, answer) if at == step else answer

    given = changes()
    server = play(given, spoil)
    assert server.left_out == dict.fromkeys(NAMES[:3], "false answer")
    assert np.array_equal(server.total()[0], plain(given, NAMES[3:], NAMES[3:] if step < SUMS else NAMES)[0])


def test_masked_round_leaves_out_who_uses_another_scale():
    def spoil(name: str, step: int, answer: bytes) -> bytes:
        head, body = answer[: messages.HEAD], answer[messages.HEAD + messages.POWER.size :]
        return head + messages.POWER.pack(1) + body if (name, step) == ("c3", SUMS) else answer

    assert play(changes(4), spoil).left_out == {"c3": "false answer"}


def test_masked_round_notices_false_shares():
    def spoil(name: str, step: int, answer: bytes) -> bytes:
        """Change the middle of a share, because X25519 ignores some bits at both ends of a secret."""
        return answer[:-16] + bytes([answer[-16] ^ 1]) + answer[-15:] if (name, step) == ("c0", SECRETS) else answer

    with pytest.raises(ValueError, match="the shares of c9's secret are invalid"):
        play(changes(4), spoil)


def begun(until: int) -> tuple[list[MaskedLearner], Mapping[str, bytes]]:
    """Three learners before a step, and the messages of this step."""
    server = MaskedRound("abc", 4, 2, SINGLE)
    learners = [MaskedLearner(Random(seed).randrange) for seed in range(3)]
    for _ in range(until):
        asked = server.ask() or {}
        change = np.ones(4, np.float32) if server.fits else None
        server.take({name: each.answer(asked[name], change, 1) for name, each in zip("abc", learners, strict=True)})
    return learners, server.ask() or {}


def test_masked_learner_never_gives_both_secrets_of_another():
    (learner, *_), asked = begun(SECRETS)
    head = asked["a"][: messages.HEAD]
    assert len(learner.answer(head + bytes([1, 1, 0]))) == messages.HEAD + 3 * secret.SIZE
    with pytest.raises(ValueError, match="another step"):
        learner.answer(head + bytes([1, 1, 1]))


@pytest.mark.parametrize("left", [b"\1\0\0", b"\0\0\0", b"\1\1\2", b"\1\1", b"\1\1\1\1", b""])
def test_masked_learner_refuses_false_lists_of_who_is_left_for_good(left: bytes):
    (learner, *_), asked = begun(SECRETS)
    with pytest.raises(ValueError, match=r"."):
        learner.answer(asked["a"][: messages.HEAD] + left)
    with pytest.raises(ValueError, match="another step"):
        learner.answer(asked["a"])


@pytest.mark.parametrize("step", [SHARES, SUMS, SECRETS])
def test_masked_learner_refuses_another_round(step: int):
    (learner, *_), _ = begun(step)
    _, other = begun(step)
    with pytest.raises(ValueError, match="another step or round"):
        learner.answer(other["a"])


def test_masked_learner_refuses_a_threshold_of_half_the_learners():
    server = MaskedRound("abcd", 4, 2, SINGLE)
    learners = {name: MaskedLearner() for name in "abcd"}
    asked = server.ask() or {}
    server.take({name: each.answer(asked[name], np.ones(4), 1) for name, each in learners.items()})
    with pytest.raises(ValueError, match="4 learners, and threshold=2"):
        learners["a"].answer((server.ask() or {})["a"])


def test_masked_learner_answers_damaged_messages_with_value_errors():
    rng = Random(11)
    for _ in range(150):
        (learner, *_), asked = begun(rng.randrange(4))
        data = bytearray(asked["a"])
        at = rng.randrange(len(data))
        data[at:] = rng.choice([b"", data[at + 1 :], b"\xff" + data[at:]])
        with pytest.raises(ValueError, match=r"."):
            learner.answer(bytes(data), np.ones(4), 1)


@pytest.mark.parametrize(
    ("change", "samples", "why"),
    [
        (None, 0, "wrong shape"),
        (np.ones(3), 1, "wrong shape"),
        (np.array([1, np.nan, 0, 0]), 1, "not finite"),
        (np.array([1, 0, -np.inf, 0]), 1, "not finite"),
        (np.full(4, 1e200), 1, "not finite"),
        (np.ones(4), 0, "0 samples"),
        (np.ones(4), 2**48, "281474976710656 samples"),
    ],
)
def test_masked_learner_refuses_false_changes(change: Vector | None, samples: int, why: str):
    (learner, *_), asked = begun(KEYS)
    with pytest.raises(ValueError, match=why):
        learner.answer(asked["a"], change, samples)


def test_shares_recover_a_secret_by_any_group_that_is_large_enough():
    value, draw = 2**254 + 12345, Random(3).randrange
    shares = secret.share(value, 3, 5, draw)
    for group in combinations(range(5), 3):
        assert secret.recovered([shares[at] for at in group], secret.weights(group)) == value
    for group in combinations(range(5), 2):
        assert secret.recovered([shares[at] for at in group], secret.weights(group)) != value


def test_masks_check_the_threshold():
    with pytest.raises(ConfigurationError, match=r"threshold=1 is too small\. Use 2 or more"):
        masks(1)
    with pytest.raises(ConfigurationError, match="threshold='7'"):
        masks("7")  # type: ignore[arg-type]
    with pytest.raises(ConfigurationError, match=r"threshold=5.* 10 learners: use more than half"):
        masks(5).server(NAMES, 4, SINGLE)
    with pytest.raises(ValueError, match="10 learners are available, but threshold=11"):
        masks(11).server(NAMES, 4, SINGLE)


def test_client_of_an_unknown_kind_is_refused():
    with pytest.raises(ValueError, match="'mask' is not a kind of privacy"):
        client("mask", "c1")


def test_masks_say_which_extra_is_missing(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setitem(sys.modules, "cryptography", None)
    for make in (lambda: masks(7), lambda: client("masks", "c1")):
        with pytest.raises(ConfigurationError, match=r'pip install "agentbus-network\[learning,security\]"'):
            make()
