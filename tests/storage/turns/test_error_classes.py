"""A step's error matches its own class, and is otherwise the error that a caller would receive."""

import copy
import json
import sys
import traceback
from dataclasses import dataclass
from datetime import date

import pytest

from agentbus import errors
from agentbus._support._failure_classification import classify
from agentbus._turns._codec import decode_outcome, encode_outcome
from agentbus._turns._error_classes import restore_error
from agentbus._turns._step_outcomes import decode_typed, encode_typed
from agentbus.errors import HandlerFailed, Refused
from agentbus.messaging._encoding._serialization import NotStarted, to_failure
from agentbus.storage.turns import TurnNotFound
from tests.support.failure_kinds import http_error

from .banking import Bank, run

SOURCE = (print, ())


@dataclass
class Item:
    name: str


class SoldOut(LookupError):
    def __init__(self, item: Item, *, until=None):
        super().__init__(f"no {item.name}")
        self.item = item
        self.until = until


class Declined(Refused):
    pass


@dataclass(frozen=True)
class Frozen(Exception):
    code: str
    text: str
    retryable: bool


class Final(ValueError):
    def __init_subclass__(cls):
        raise TypeError("this class is final")


def fail(error):
    raise error


@pytest.fixture(params=["first run", "replay"])
def raised(request):
    def restore(error, on_lost=pytest.fail):
        original = error if request.param == "first run" else None
        return decode_typed(encode_typed(error, SOURCE), "a step", SOURCE, original, on_lost)

    return restore


@pytest.mark.parametrize(
    ("original", "attributes"),
    [
        (SoldOut(Item("boat"), until=date(2027, 1, 2)), ["item", "until", "args"]),
        (Declined("no"), ["args"]),
        (Frozen("gone", "own text", True), ["code"]),
        (KeyError("boat"), ["args"]),
        (TimeoutError(), []),
        (FileNotFoundError(2, "missing", "a.txt"), ["errno", "filename"]),
        (json.JSONDecodeError("bad", "{", 1), ["pos"]),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"), ["object", "end"]),
        (http_error(503, "7"), ["code"]),
        (errors.ModelUnavailable("overloaded"), []),
        (errors.ConfigurationError("wrong"), []),
        (TurnNotFound("gone"), []),
        (errors.Closed("stopped"), []),
        (errors.TooFewReplies("few", failures={"a": errors.Busy()}), []),
    ],
    ids=lambda each: type(each).__name__,
)
def test_error_has_both_classes_and_keeps_its_meaning(raised, original, attributes):
    error = raised(original)
    plain = decode_outcome(encode_outcome(original), "a step")
    assert isinstance(error, type(original))
    assert isinstance(error, type(plain))
    assert [getattr(error, name) for name in attributes] == [getattr(original, name) for name in attributes]
    assert to_failure(error) == to_failure(plain)
    assert classify(error) == classify(plain)
    assert classify(error, answered=True) == classify(plain, answered=True)
    assert traceback.format_exception(error) == traceback.format_exception(plain)
    assert str(copy.copy(error)) == str(plain)
    assert str(type(error)("other")) == "other"


@pytest.mark.parametrize("until", [object(), "x" * 10_000], ids=["opaque", "large"])
def test_attribute_that_is_not_stored_is_explained(raised, until):
    error = raised(SoldOut(Item("boat"), until=until))
    assert error.item == Item("boat")
    with pytest.raises(AttributeError, match="Catch the error inside the step"):
        _ = error.until


@pytest.mark.parametrize("original", [StopIteration(), StopAsyncIteration(), ExceptionGroup("both", [KeyError()])])
def test_class_with_a_meaning_for_python_is_not_restored(raised, original):
    assert type(raised(original)) is HandlerFailed


def test_private_class_of_agentbus_is_not_restored(raised):
    assert type(raised(NotStarted())) is errors.Busy


def test_final_class_is_reported_and_its_base_matches(raised):
    lost = []
    assert isinstance(raised(Final(), lost.append), ValueError)
    assert lost == [f"{__name__}.Final"]


def test_error_of_an_earlier_release_stays_plain():
    assert type(decode_typed(encode_outcome(KeyError()), "a step", SOURCE, None, pytest.fail)) is HandlerFailed


def restored(module, name, on_lost=pytest.fail):
    return restore_error(HandlerFailed(), json.dumps({"classes": [[module, name]], "attributes": {}}), None, on_lost)


@pytest.mark.parametrize("name", ["tabnanny.NannyNag", "builtins.SystemExit", "builtins.dict", "other.SoldOut"])
def test_stored_name_selects_only_a_defined_exception(name):
    lost = []
    assert type(restored(*name.split("."), lost.append)) is HandlerFailed
    assert lost == [name]
    assert "tabnanny" not in sys.modules


OutOfStock = SoldOut


@pytest.mark.parametrize(("module", "name"), [(__name__, "OutOfStock"), ("__main__", "Declined")])
def test_class_is_found_by_an_alias_or_after_a_script_has_stored_it(module, name):
    assert isinstance(restored(module, name), globals()[name])


@pytest.mark.parametrize("is_nested", [False, True])
def test_compensation_continues_after_a_crash(is_nested):
    items = []

    async def work(ctx, pay):
        class Local(SoldOut):
            pass

        call = (fail, Local(Item(ctx.node)))
        try:
            await (ctx.step("outer", ctx.step, "book", *call) if is_nested else ctx.step("book", *call))
        except Local as error:
            items.append((error.item, error.error_type, error.text))
            return await ctx.step("refund", pay, ctx, "refund")

    bank = Bank()
    assert run(work, bank, crash_at_call=1) == ("refund", [])
    assert items == 2 * [(Item("old"), "Local", "no old")]
    assert bank.paid == ["refund"]


def test_caller_gets_the_plain_error():
    error, _ = run(lambda ctx, pay: ctx.step("book", fail, SoldOut(Item("boat"))), Bank())
    assert type(error) is HandlerFailed
    assert str(error) == "SoldOut: no boat"
