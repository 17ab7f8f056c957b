"""Reads a town from a file in the VRPLIB format, or in the original format of Solomon's instances."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

from examples.experiments import ExampleError, require

from .town import DEPOT, TENTHS, Place, Town, straight_lines


def read(path: Path) -> Town:
    """Read an instance with time windows."""
    parsers = require("vrplib.parse", "routing")
    try:
        text = path.read_text("utf-8-sig")
        parse = parsers.parse_solomon if "XCOORD." in text else parsers.parse_vrplib
        return _town(parse(text, compute_edge_weights=False))
    except (ArithmeticError, LookupError, RuntimeError, TypeError, ValueError) as error:
        remedy = "Use a VRPLIB instance with time windows, such as Solomon's RC208."
        raise ExampleError(f"{path} is not a usable instance: {str(error).rstrip('.')}. {remedy}") from error


def _town(instance: dict[str, Any]) -> Town:
    missing = [name.upper() for name in ("node_coord", "demand", "capacity", "time_window") if name not in instance]
    if missing:
        raise ValueError(f"it has no {', '.join(missing)}")
    if list(instance.get("depot", [DEPOT])) != [DEPOT]:
        raise ValueError("its first node must be its only depot")
    size, service = len(instance["node_coord"]), instance.get("service_time", 0)
    services: Any = [0, *[service] * (size - 1)] if isinstance(service, int | float) else service
    sections = (instance["node_coord"], instance["time_window"], instance["demand"], services)
    if size < 2 or any(len(section) != size for section in sections):
        raise ValueError("each section needs one line for the depot and one for each order")
    places = [
        Place(float(x), float(y), round(TENTHS * opens), round(TENTHS * closes), math.ceil(load), round(TENTHS * time))
        for (x, y), (opens, closes), load, time in zip(*sections, strict=True)
    ]
    for node, place in enumerate(places, 1):
        if min(place.opens, place.closes - place.opens, place.weight, place.service) < 0:
            raise ValueError(f"node {node} has a negative value, or a time window that closes before it opens")
    distance = straight_lines(places)
    if (matrix := instance.get("edge_weight")) is not None:
        if matrix.shape != (size, size) or matrix.min() < 0 or matrix.diagonal().any():
            raise ValueError("its matrix needs a distance of 0 or more for each pair of nodes, and 0 on the diagonal")
        distance = (TENTHS * matrix).astype(int).tolist()
    town = Town(places, distance, int(instance.get("vehicles", size - 1)), int(instance["capacity"]))
    if min(town.vans, town.capacity) < 1:
        raise ValueError("VEHICLES and CAPACITY must be at least 1")
    return town
