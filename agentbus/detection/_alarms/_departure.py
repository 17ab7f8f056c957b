"""Detect that the mean of a stream is a multiple or a fraction of its normal mean. This module does no I/O.

The normal mean comes from the stored profile, so a new process is judged by what its predecessors have learned. Each
record adds its evidence to one cumulative sum for each of four possible faults (CUSUM: E. S. Page, Biometrika 41,
1954). The threshold grows with the logarithm of the rate of records, so all rates have about the same chance of a false
alarm in a year, or in four weeks if records are scarce. The evidence of one record is limited, so that neither a
spike nor a heavy tail is enough.

A record is learned only when the sums no longer suspect it. A departure ends when a further sum shows that the stream
is back. A night without traffic gives no evidence, and therefore ends nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import exp, inf, isnan, log, nan, sqrt
from typing import NamedTuple

from ._bursts import BurstModel
from ._departure_state import Departure
from ._level_archive import SLOT_S
from ._model import Reading
from ._noise import TINY, NoiseModel
from ._outliers import INFINITE, without_outliers
from ._records import NOISY_S, MeanRecord
from ._schedule import DAYS_IN_A_ROW
from ._slot_history import Expectation, SlotHistory, SlotSeries

RISE, FALL, STANDSTILL = 3.0, 0.25, 0.02
FACTORS = (STANDSTILL, FALL, RISE, 12.0)
"""The faults that are looked for, as factors of the normal mean. A further sum looks for a rise of the logarithms."""
SUMS = len(FACTORS) + 1
TOLERANCE, SCATTERS = 1.25, 4.0
"""The normal range is widened by this factor, or by this many of the stream's usual errors of prediction."""
YEAR_S, FOUR_WEEKS_S = 365 * 86_400, 28 * 86_400
RECORDS = 5.5
"""The threshold, divided by the greatest evidence of one record."""
END_SHARE, REQUESTS_END_SHARE = 0.8, 1.2
"""The threshold for the end of a departure, as a share of the full threshold. Single requests have long lucky runs."""
WARM_UP = 24
"""The number of records before the first alarm."""
MAX_PENDING = 600
BURST_RECORDS = 10
"""A longer run of unusual records is no burst."""
NORMAL_S = 86_400.0
"""A departure that lasts for this long becomes the normal level."""
GUESSED_DISPERSION = 0.25
"""It applies to a normal mean that is inherited without its noise."""
RARE = 0.2
"""Events that occur in less than this share of the readings, such as failures, are welcome to become rarer."""


@dataclass(slots=True)
class NormalLevel:
    """What a stream has learned from its normal records, apart from their history.

    Attributes:
        mean, readings: The mean of the recent records, and the number of readings behind it.
        records: The number of all learned records.
        interval_s: The usual time between two records.
        scatter: The mean square of the logarithmic distance between a slot and its expected range.
        nodes: The number of nodes that shared the work at this level, or 0 if that is unknown.
    """

    mean: float = 0.0
    readings: float = 0.0
    records: int = 0
    interval_s: float = 0.0
    scatter: float = 0.0
    nodes: int = 0


class LearnedMeans(NamedTuple):
    """The stored part of a `DepartureDetector`."""

    series: SlotSeries
    normal: NormalLevel
    noise: NoiseModel
    bursts: tuple[BurstModel, BurstModel]
    sums: Sequence[float] = (0.0,) * SUMS


class DepartureDetector:
    """Follows one stream whose values are not negative, from the slot of its first record.

    Attributes:
        nodes: The number of nodes that watch the metric now, or 0 if that is unknown. The stream sets it.
        has_outcomes: Whether each reading belongs to a request, and so is no count. The stream sets it.
        has_returned: Whether the latest record has ended a departure with a normal mean.
        rescaled_by: The factor by which the latest record has changed the normal level, or else None.
    """

    def __init__(self, slot: int) -> None:
        self.history = SlotHistory(slot)
        self.normal = NormalLevel()
        self.noise = NoiseModel()
        self._bursts = BurstModel(), BurstModel()  # of falls and of rises
        self.departure: Departure | None = None
        self.nodes = 0
        self.has_outcomes = False
        self.has_returned = False
        self.rescaled_by: float | None = None
        self.records = 0  # of this process
        self._scale = 1.0  # the product of all such factors
        self._sums = [0.0] * SUMS
        self._alarm_sums = self._sums  # at the start of the latest departure
        self._pending: deque[MeanRecord] = deque()  # the records that are not learned yet
        self._latest: MeanRecord | None = None
        self._learned: deque[MeanRecord] = deque(maxlen=2)
        self._shares: list[float] = []  # the ratios to the normal mean since the number of nodes has changed
        self._shared_by = 0  # the number of nodes during those ratios
        self._unshared_mean = 0.0  # the normal mean before that change
        self._weekly: Expectation | None = None  # This and the next two fields belong to the current slot.
        self._all_days: Expectation | None = None
        self._most_days: Expectation | None = None

    @property
    def is_learning(self) -> bool:
        return self.normal.records < WARM_UP

    @property
    def knows_week(self) -> bool:
        return self._weekly is not None

    @property
    def looks_normal(self) -> bool:
        """Whether this process has had a few records, and suspects no fault."""
        return self.records > RECORDS / 2 and not any(self._sums)

    @property
    def share(self) -> float:
        """The factor by which a count changes if today's nodes share the same work."""
        return self.normal.nodes / self.nodes if self.normal.nodes and self.nodes else 1.0

    @property
    def alarm(self) -> Departure | None:
        found = self.departure
        return found if found and found.is_confirmed and not found.is_scheduled else None

    @property
    def suspicion(self) -> float:
        """The evidence of a fault that has started no departure yet, in clearly faulty records."""
        return max(self._sums) * RECORDS / self._threshold

    def learned(self, *, is_reported: bool) -> LearnedMeans:
        """Return the stored part. Until an alarm `is_reported`, a successor needs the evidence that has raised it."""
        sums = self._alarm_sums if self.alarm and not is_reported else self._sums
        return LearnedMeans(self.history.series, self.normal, self.noise, self._bursts, sums)

    def restore(self, last_slot: int, stored: LearnedMeans) -> None:
        """Adopt a profile for the time before the first record. A later call must pass a newer save of it."""
        self.history.inherit(last_slot, stored.series, self._scale)
        if self.records < WARM_UP <= stored.normal.records:
            self.normal = replace(stored.normal)
            self.noise = replace(stored.noise)
            self._bursts = replace(stored.bursts[0]), replace(stored.bursts[1])
        self._look_up()
        if self.is_learning and (expected := self._weekly or self._most_days):  # Format 1 has only a history.
            self.normal = NormalLevel(expected.typical, WARM_UP, WARM_UP, self.normal.interval_s)
            self.noise.recent = GUESSED_DISPERSION
        if self.departure is None and not self.is_learning and self.records < WARM_UP:
            # A restart must not discard the evidence of a fault that has just begun.
            is_continued = 0 <= self.history.first_own - last_slot <= 1 and len(self._pending) == self.records
            self._sums = list(stored.sums) if is_continued else [0.0] * SUMS
            for record in self._pending:
                self._accumulate(record)

    def suspect(self, reading: Reading, age_s: float) -> bool:
        """Continue the departure of an open incident, if the records confirm it. Return whether it is large enough."""
        usual = (reading.usual_low + reading.usual_high) / 2
        if min(reading) < 0 or usual / 2 < reading.value < 2 * usual:
            return False
        if self.is_learning:
            self.normal = NormalLevel(usual, WARM_UP, WARM_UP, self.normal.interval_s)
            self.noise.recent = GUESSED_DISPERSION
        if self.departure is None:
            self._depart(reading.value, is_rise=reading.value > usual)
        if self.departure is not None and self.records < WARM_UP:
            self.departure.is_confirmed = False
            self.departure.is_scheduled = False
            self.departure.doubt = END_SHARE * self._threshold / 2
            # A weekend without traffic does not bring a fault closer to being normal.
            self.departure.age_s = min(age_s, self.history.departed_s(age_s)) if self.knows_week else age_s
        return True

    def add(self, record: MeanRecord, *, may_start: bool) -> None:
        """Judge a record. Without `may_start`, only a standstill starts a departure before the week is known."""
        self.has_returned = False
        self.rescaled_by = None
        self.records += 1
        elapsed_s = self._advance(record)
        if not self.is_learning:
            self._learn_bursts(record, elapsed_s)
        if self.departure is not None:
            self._follow(self.departure, record, elapsed_s)
            return
        self._pending.append(record)
        if self.is_learning:
            if len(self._pending) >= WARM_UP:
                self._warm_up()
            return
        self._accumulate(record)
        strongest = max(self._sums)
        factor = (*FACTORS, RISE)[self._sums.index(strongest)]
        if strongest and strongest >= (threshold := self._start_threshold(factor)):
            if may_start or self.knows_week or (factor == STANDSTILL and self.history.knows_two_days):
                latest = list(self._pending)[-int(RECORDS) :]
                level = sum(each.mean * each.readings for each in latest) / sum(each.readings for each in latest)
                self._depart(level, is_rise=factor > 1)
                return
            self._sums = [min(each, threshold) for each in self._sums]
        while len(self._pending) > (self._patience if strongest else 0):
            self._learn(self._pending.popleft())

    def relearn_mean(self) -> None:
        """Forget the recent mean, because it was learned during a fault."""
        self.normal.records = 0
        self._pending.clear()
        self._sums = [0.0] * SUMS

    def discard_means(self) -> None:
        """Keep a stream from departing. Its history still counts the readings."""
        self.departure = None
        self._sums = [0.0] * SUMS

    def reading(self, value: float) -> Reading:
        """Return a value with the range of normal means."""
        expected = self._expectation()
        return Reading(value, expected.low / self._tolerance, self._upper_bound(expected))

    @property
    def _threshold(self) -> float:
        return log(YEAR_S / min(max(self.normal.interval_s, 1.0), SLOT_S))

    def _start_threshold(self, factor: float) -> float:
        """A slow stream would need hours for the full threshold, so it gets a lower one where the noise model holds.

        The errors of noisy averages correlate, and skewed requests have long runs of low values.
        """
        is_modelled = factor > 1 if self.has_outcomes else not self.noise.is_noisy(self.normal.mean)
        is_scarce = self.normal.interval_s >= NOISY_S and is_modelled
        return self._threshold - (log(YEAR_S / FOUR_WEEKS_S) if is_scarce else 0.0)

    @property
    def _patience(self) -> float:
        """The number of suspect records that wait to be learned. A noisy stream needs many to show a change."""
        normal, noise = self.normal, self.noise
        needed = 40 * noise.unit / max(normal.mean, TINY) + 100 * noise.dispersion
        readings = self._latest.readings if self._latest else 1
        return max(WARM_UP, min(needed / readings, MAX_PENDING, NORMAL_S / max(normal.interval_s, 1.0)))

    @property
    def _tolerance(self) -> float:
        return max(TOLERANCE, exp(SCATTERS * sqrt(self.normal.scatter)))

    def _advance(self, record: MeanRecord) -> float:
        """Move to the time of a record, and return the time since the previous record."""
        history, normal, latest = self.history, self.normal, self._latest
        elapsed_s = abs(record.timestamp_s - latest.timestamp_s) if latest else 0.0
        if latest:
            self.noise.note_step(latest, record)
            step_s = min(elapsed_s, 5 * normal.interval_s or elapsed_s)  # A night without readings is no interval.
            normal.interval_s += (step_s - normal.interval_s) / min(max(self.records - 1, normal.records), WARM_UP)
        self._latest = record
        if (slot := int(record.timestamp_s // SLOT_S)) > history.slot:
            self._learn_scatter()
            history.move_to(slot)
            self._look_up()
        history.series.counts[-1] += record.readings
        return elapsed_s

    def _look_up(self) -> None:
        history, interval_s = self.history, self.normal.interval_s
        if self.has_outcomes:  # A few requests an hour give a useful mean only over several hours.
            variance = min(self.noise.unit / max(self.normal.mean, TINY), 4.0) + self.noise.dispersion
            if (span_s := 8 * variance * interval_s) > SLOT_S:
                interval_s = max(interval_s, span_s)
        self._weekly = history.weekly(interval_s, self.noise)
        if self._weekly is None:
            self._most_days = history.daily(interval_s, self.noise, most_days=True)
            self._all_days = history.daily(interval_s, self.noise, most_days=False) or history.today(self.noise)

    def _expectation(self) -> Expectation:
        normal, departure = self.normal, self.departure
        expected = Expectation(normal.mean, normal.mean, normal.mean, max(normal.readings, 1.0))
        if self._weekly:
            expected = self._weekly
        elif departure and departure.follows_days and self._most_days:
            expected = self._most_days
        elif self._all_days and not departure:  # Today may be the first day of its kind.
            low, high, _, readings = self._all_days
            expected = Expectation(min(low, normal.mean), max(high, normal.mean), normal.mean, readings)
        if (share := self.share) != 1:
            expected = expected._replace(low=min(1.0, share) * expected.low, high=max(1.0, share) * expected.high)
        return expected

    def _margin(self, level: float, expected: Expectation) -> float:
        """Return the uncertainty of an expected mean. Even an event that has never occurred has some chance."""
        return 2 * (self.noise.error(level, expected.readings) + self.noise.unit / expected.readings)

    def _upper_bound(self, expected: Expectation) -> float:
        return max(self._tolerance * expected.high, expected.high + self._margin(expected.high, expected))

    def _evidence(self, record: MeanRecord, factor: float, expected: Expectation) -> float:
        if factor > 1:
            bound = self._upper_bound(expected)
            return self.noise.evidence(record, max(factor * expected.high, factor / 1.5 * bound), bound)
        bound = min(expected.low / self._tolerance, expected.low - self._margin(expected.low, expected) / 2)
        is_rare = (self.has_outcomes or record.readings > 1) and expected.high < RARE * self.noise.unit
        if bound <= TINY or is_rare:
            return -0.1  # Nothing can fall, and the earlier evidence fades.
        return self.noise.evidence(record, min(factor * expected.low, 2 * factor * bound), bound)

    def _log_evidence(self, record: MeanRecord, expected: Expectation) -> float:
        """Single durations are skewed, so their logarithms show a rise much sooner than their mean does."""
        if not self.has_outcomes or self.noise.unit > RARE * expected.high:
            return -inf
        bound = self._upper_bound(expected)
        return self.noise.log_evidence(record, max(RISE * expected.high, 2 * bound), bound)

    def _limited(self, evidence: float) -> float:
        limit = self._threshold / RECORDS
        return min(max(evidence, -2 * limit), limit)

    def _accumulate(self, record: MeanRecord) -> None:
        expected = self._expectation()
        falls, rises = self._bursts
        # The runs of low records of a precise stream come from learning its schedule, and must not delay an outage.
        least = 0.0 if self.noise.is_noisy(expected.low) else self._threshold / (1.5 * RECORDS)
        limits = max(falls.evidence_limit, least), rises.evidence_limit
        steps = [min(self._evidence(record, factor, expected), limits[factor > 1]) for factor in FACTORS]
        steps.append(min(self._log_evidence(record, expected), rises.evidence_limit))
        self._sums = [max(0.0, total + self._limited(step)) for total, step in zip(self._sums, steps, strict=True)]

    def _learn_bursts(self, record: MeanRecord, elapsed_s: float) -> None:
        expected = self._expectation()
        is_fault = self.departure is not None and (self.departure.has_lasted or self.records < WARM_UP)
        falls = FALL if record.mean else STANDSTILL  # On a noisy stream, a zero is evidence only for a standstill.
        for bursts, factor in zip(self._bursts, (falls, RISE), strict=True):
            is_unusual = self._evidence(record, factor, expected) > 1
            if not is_unusual and (bursts.length > BURST_RECORDS or is_fault):
                bursts.length = 0
            bursts.add(elapsed_s, is_unusual=is_unusual)

    def _depart(self, level: float, *, is_rise: bool) -> None:
        days, mean = self._most_days, self.normal.mean
        follows_days = days is not None and self.history.knows_two_days and days.low / 2 <= mean <= 2 * days.high
        self.departure = departure = Departure(is_rise, level, 1.0, follows_days, self.has_outcomes)
        departure.start(self._ratio(level, is_rise=is_rise))
        departure.is_scheduled = self._is_scheduled(departure)
        while self._pending:
            self._note_departed(departure, self._pending.popleft(), is_evident=True)
        self._alarm_sums = self._sums
        self._sums = [0.0] * SUMS
        self._learned.clear()

    def _ratio(self, level: float, *, is_rise: bool) -> float:
        expected = self._expectation()
        return level / max(expected.high + self._margin(expected.high, expected) if is_rise else expected.low, TINY)

    def _follow(self, departure: Departure, record: MeanRecord, elapsed_s: float) -> None:
        expected = self._expectation()
        evidence = self._evidence_of_return(departure, record, expected)
        departure.doubt = max(0.0, departure.doubt + self._limited(evidence))
        departure.is_confirmed |= not departure.doubt
        if departure.doubt >= (REQUESTS_END_SHARE if self.has_outcomes else END_SHARE) * self._threshold:
            self.departure = None
            self.has_returned = self._evidence(record, FALL if departure.is_rise else RISE, expected) <= 0
            return
        if evidence:
            departure.add(record, self._ratio(record.mean, is_rise=departure.is_rise), expected.typical)
        if evidence < 0 and departure.is_scheduled and not self._is_scheduled(departure):
            departure.is_scheduled = False
        self._note_departed(departure, record, is_evident=evidence < 0)
        departure.age_s += min(elapsed_s, 5 * self.normal.interval_s) if evidence else 0.0
        if departure.age_s >= NORMAL_S and departure.is_confirmed and not departure.doubt:
            self._accept(departure)

    def _is_scheduled(self, departure: Departure) -> bool:
        return self.history.is_scheduled(departure.signed_level, self.normal.interval_s)

    def _evidence_of_return(self, departure: Departure, record: MeanRecord, expected: Expectation) -> float:
        """Compare the best explanations with and without the fault. Near a scheduled jump, both may fit."""
        normal = min(max(record.mean, expected.low), expected.high)
        least = max(expected.low, self._margin(expected.low, expected))
        event = self.noise.unit / record.readings
        if departure.is_rise and expected.high < RARE * event:
            # A level that is fitted to each record would count every ordinary failure as proof of the fault.
            faulty = max(RISE * least, min(departure.mean, event) / 2)
        elif departure.is_rise:
            faulty = max(record.mean, max(RISE, departure.ratio / 2) * least)
        else:
            faulty = min(record.mean, min(1.2 * FALL, max(2 * departure.ratio, STANDSTILL)) * expected.high)
        evidence = self.noise.evidence(record, normal, faulty)
        if (record.mean < normal) if departure.is_rise else (record.mean > normal):
            evidence = max(evidence, 0.0)
        still = self._evidence(record, RISE if departure.is_rise else FALL, expected)
        if departure.is_rise:
            still = max(still, self._log_evidence(record, expected))
        return min(evidence, -still) if still > 0 else evidence

    def _note_departed(self, departure: Departure, record: MeanRecord, *, is_evident: bool) -> None:
        history = self.history
        if not departure.is_confirmed:
            return
        if is_evident:
            history.series.departures[-1] = departure.signed_level
        if departure.is_scheduled or not (self._weekly or self._most_days):  # The first day defines the cycle.
            history.learn(record.timestamp_s, record.mean, record.readings)
        elif self._weekly and record.timestamp_s >= history.slot * SLOT_S:
            history.learn(record.timestamp_s, self._weekly.typical, record.readings)

    def _accept(self, departure: Departure) -> None:
        """Make a lasting departure the normal level, with the old shape if there was any."""
        if self._weekly is not None:  # Otherwise, this may be the first weekend.
            if departure.expected < departure.records * self.history.weekly_mean() / 2:
                return  # A quiet day says little about the scale of the busy days.
            is_scalable = 1e-3 * departure.expected < departure.total < 1e3 * departure.expected
            if not is_scalable and departure.age_s < DAYS_IN_A_ROW * NORMAL_S:
                return  # A long holiday must not erase the history.
            self._rescale(departure.total / departure.expected if is_scalable else nan)
        self.departure = None
        self.normal.mean = departure.level
        self.normal.nodes = self.nodes

    def _rescale(self, factor: float) -> None:
        self.history.scale(factor)
        self._scale *= factor
        self.rescaled_by = factor
        self._look_up()

    def _warm_up(self) -> None:
        self._pending = deque(without_outliers(self._pending))
        readings = sum(each.readings for each in self._pending)
        self.normal.mean = sum(each.mean * each.readings for each in self._pending) / readings
        self.normal.readings = readings
        while self._pending:
            self._learn(self._pending.popleft())

    def _learn(self, record: MeanRecord) -> None:
        normal, previous = self.normal, self._learned[-1] if self._learned else record
        expected = self._expectation()
        # One extreme reading must not move a mean far.
        usual = max(previous.mean if previous.mean < INFINITE else 0.0, normal.mean, expected.high)
        limit = 2 * usual + 6 * self.noise.error(usual, record.readings) + 3 * self.noise.unit
        mean = min(record.mean, limit)
        if len(self._learned) == 2:
            level = max(normal.mean, min(max(previous.mean, expected.low), expected.high))
            self.noise.learn(self._learned[0].mean, previous, record.mean, level)
        self._learned.append(record)
        self.history.learn(record.timestamp_s, mean, record.readings)
        memory = max(60 if normal.interval_s < 60 else 12, self._patience - WARM_UP)
        normal.readings += record.readings - normal.readings / memory
        normal.mean += (mean - normal.mean) * record.readings / normal.readings
        normal.records += 1
        self._learn_share(mean)

    def _learn_share(self, mean: float) -> None:
        """After the number of nodes has changed, find out whether the metric is a share of a total, as a count is."""
        share, usual = self.share, self._weekly.typical if self._weekly else self._unshared_mean or self.normal.mean
        if share == 1 or self.nodes != self._shared_by:
            self._shares.clear()
            self._shared_by = self.nodes
            self.normal.nodes = self.normal.nodes or self.nodes
            self._unshared_mean = self.normal.mean if share == 1 else usual
        elif usual > TINY:
            self._shares.append(mean / usual)
        if len(self._shares) >= WARM_UP // 2:
            measured = sum(self._shares) / len(self._shares)
            self.normal.nodes = self.nodes
            if (measured > sqrt(share)) == (share > 1):
                self.normal.mean = share * usual
                self._rescale(share)

    def _learn_scatter(self) -> None:
        expected, mean = self._expectation(), self.history.series.means[-1]
        if not (self._weekly or self._most_days) or self.departure or isnan(mean):
            return
        nearest = min(max(mean, expected.low), expected.high)
        error = 2 * self.noise.error(max(mean, nearest), max(1.0, self.history.series.counts[-1]))
        distance = log((max(mean, nearest) + TINY) / (min(mean, nearest) + error + TINY))
        self.normal.scatter += (min(max(distance, 0.0), 1.0) ** 2 - self.normal.scatter) / 200
