"""Sums of encrypted changes: exact, with learners that drop out at each step or send nonsense."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping

import numpy as np
import pytest

from agentbus.errors import ConfigurationError
from agentbus.learning._weight_serialization import Vector
from agentbus.learning.privacy import SchemeClient, SchemeServer, client
from agentbus.learning.privacy._resolution import SINGLE
from agentbus.learning.privacy.homomorphic import homomorphic
from agentbus.learning.privacy.homomorphic._aggregation_round import DECRYPT, ENCRYPT, FIT, KEY, MAKE
from agentbus.learning.privacy.homomorphic._tenseal_encryption import Cipher, Sum, new_key

SIZE = 3000  # two blocks of words
NAMES = ("c1", "c2", "c3", "c4")
SAMPLES = dict(zip(NAMES, (7, 100, 2_000_000, 31), strict=True))


def changes(scale: float = 1.0) -> dict[str, Vector]:
    rng = np.random.default_rng(5)
    return {name: rng.normal(0, scale, SIZE).astype(np.float32) for name in NAMES}


def play(
    given: Mapping[str, Vector], spoil: Callable[[str, bytes, bytes], bytes | None] = lambda *it: it[2]
) -> SchemeServer:
    """Plays a round. `spoil` gets a learner's name, the step and the answer, and returns what arrives, if anything."""
    server = homomorphic().server(list(given), SIZE, SINGLE)
    learners: dict[str, SchemeClient] = {name: client("homomorphic", name) for name in given}
    while (messages := server.ask()) is not None:
        answers: dict[str, bytes] = {}
        for name, message in messages.items():
            known = (given[name], SAMPLES[name]) if server.fits else ()
            answer = spoil(name, message[:1], learners[name].answer(message, *known))
            if answer is not None:
                answers[name] = answer
        server.take(answers)
    return server


def expect(server: SchemeServer, given: Mapping[str, Vector], counted: tuple[str, ...]) -> None:
    total, samples = server.total()
    assert tuple(server.counted) == counted
    assert set(server.left_out) == set(given) - set(counted)
    assert samples == sum(SAMPLES[name] for name in counted)
    largest = max(SAMPLES[name] * float(np.abs(given[name]).max()) for name in given)
    exact = sum(SAMPLES[name] * given[name].astype(np.float64) for name in counted)
    assert total == pytest.approx(exact, rel=0, abs=largest / 2**SINGLE)


@pytest.mark.parametrize("scale", [1e-30, 1.0, 1e30])
def test_homomorphic_sum_is_the_plain_one(scale: float):
    given = changes(scale)
    expect(play(given), given, NAMES)


def test_homomorphic_sum_of_no_changes_is_zero():
    total, samples = play({name: np.zeros(SIZE, np.float32) for name in NAMES}).total()
    assert not total.any()
    assert samples == sum(SAMPLES.values())


@pytest.mark.parametrize("step", [KEY, MAKE, FIT, ENCRYPT])
@pytest.mark.parametrize("arrives", [None, b"nonsense"])
def test_homomorphic_sum_leaves_out_who_fails(step: bytes, arrives: bytes | None):
    given = changes()
    server = play(given, lambda name, at, answer: arrives if (name, at) == ("c1", step) else answer)
    expect(server, given, NAMES[1:])


@pytest.mark.parametrize("arrives", [None, b"nonsense"])
def test_homomorphic_sum_counts_who_fails_to_decrypt_it(arrives: bytes | None):
    given = changes()
    asked: list[str] = []

    def spoil(name: str, step: bytes, answer: bytes) -> bytes | None:
        if step != DECRYPT:
            return answer
        asked.append(name)
        return answer if name == "c3" else arrives

    expect(play(given, spoil), given, NAMES)
    assert asked == ["c1", "c2", "c3"]


@pytest.mark.parametrize("step", [KEY, FIT, ENCRYPT])
def test_homomorphic_sum_of_one_change_is_refused(step: bytes):
    with pytest.raises(ValueError, match="1 learners are left"):
        play(changes(), lambda name, at, answer: answer if at != step or name == "c2" else None)


def test_homomorphic_sum_that_nobody_decrypts_fails():
    with pytest.raises(ValueError, match="decrypt the sum"):
        play(changes(), lambda _, step, answer: None if step == DECRYPT else answer)


def test_homomorphic_changes_are_not_in_what_the_coordinator_can_read():
    change = np.full(SIZE, 1.0, np.float32)
    seen: list[bytes] = []
    play(
        dict.fromkeys(NAMES, change),
        lambda _, step, answer: seen.append(answer) or answer if step == ENCRYPT else answer,
    )
    assert len(set(seen)) == len(NAMES)  # equal changes, different ciphertexts
    with pytest.raises(ValueError, match="no key"):
        Cipher(b"")
    other = Cipher(new_key()).decrypt(seen[0])[:SIZE]
    assert abs(float(np.corrcoef(np.arange(SIZE), other)[0, 1])) < 0.1
    assert len(set(other.tolist())) > SIZE * 0.99


def test_homomorphic_learner_refuses_false_messages():
    learner = client("homomorphic", "c1")
    change = np.ones(SIZE, np.float32)
    for message in (b"", b"?", ENCRYPT, ENCRYPT + b"\0\0", DECRYPT, FIT, MAKE + b"short", MAKE + bytes(32)):
        with pytest.raises(ValueError, match=r"."):
            learner.answer(message)
        with pytest.raises(ValueError, match=r"."):
            learner.answer(message, change, 1)


def test_homomorphic_learner_refuses_a_change_that_is_not_finite():
    given = changes() | {"c2": np.full(SIZE, np.nan, np.float32)}
    with pytest.raises(ValueError, match="not finite"):
        play(given)


def test_ciphertexts_that_were_altered_are_refused_and_change_no_sum():
    cipher, rng = Cipher(new_key()), np.random.default_rng(3)
    numbers = rng.integers(-(2**30), 2**30, 5000)
    data, total = cipher.encrypt(numbers), Sum(5000)
    total.add(data)
    for _ in range(100):
        wrong = bytearray(data)
        at = int(rng.integers(60)) + int(rng.integers(2)) * (len(data) // 2)
        wrong[at:] = wrong[at + 1 :] if rng.random() < 0.5 else b""
        with pytest.raises(ValueError, match=r"."):
            total.add(bytes(wrong))
    total.add(cipher.encrypt(-numbers + 1))
    assert (cipher.decrypt(total.ciphertext())[:5000] == 1).all()


def test_ciphertexts_of_a_thousand_learners_add_exactly():
    cipher, total = Cipher(new_key()), Sum(4096)
    numbers = np.random.default_rng(4).integers(-(2**20), 2**20, 4096)
    data = cipher.encrypt(numbers)  # the same noise a thousand times is worse than a thousand times other noise
    for _ in range(1000):
        total.add(data)
    assert (cipher.decrypt(total.ciphertext()) == 1000 * numbers).all()


def test_homomorphic_checks_the_number_of_learners():
    with pytest.raises(ConfigurationError, match="at most 1000"):
        homomorphic().server([str(each) for each in range(1001)], SIZE, SINGLE)
    with pytest.raises(ValueError, match="1 learners"):
        homomorphic().server(["c1"], SIZE, SINGLE)


@pytest.mark.parametrize("missing", ["tenseal", "nacl"])
def test_homomorphic_says_which_extras_are_missing(missing: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setitem(sys.modules, missing, None)
    for needs in (homomorphic, lambda: client("homomorphic", "c1")):
        with pytest.raises(ConfigurationError, match=rf'need {missing}: pip install ".*\[homomorphic,security\]"'):
            needs()
