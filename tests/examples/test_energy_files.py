"""The energy example on the user's own households and prices."""

import json
from xml.etree import ElementTree

import pytest

from agentbus.tables import BadInput
from examples.energy.__main__ import main
from examples.energy.csv_files import read_households, read_prices

METERS = "household,time,used_kwh,solar_kwh,battery_kwh\n"
PRICES = "time,retail_cents,feed_in_cents\n"


def saved(path, text, encoding="utf-8"):
    path.write_text(text, encoding)
    return path


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (METERS + "Müller,00:00,4.81,,2.5\nMüller,12:00,0,9.6,\n", "utf-8-sig"),
        ("May\r\n" + METERS.replace(",", ";") + "Müller;12:00 PM;0;9,6;2,5\r\nMüller;12:00 AM;4,81;0;2,5", "cp1252"),
        (METERS + "Müller,2024-05-20T00:00:00+02:00,4.81,0,2.5\nMüller ,20.05.2024 12:00,0,9.6,2.5\n", "utf-16"),
    ],
)
def test_readings_are_spread_over_their_intervals(tmp_path, text, encoding):
    [house] = read_households(saved(tmp_path / "meters.csv", text, encoding), encoding)
    assert (house.name, house.battery.capacity) == ("Müller", 2500)
    assert house.used == (100,) * 38 + (101,) * 10 + (0,) * 48
    assert house.made == (0,) * 48 + (200,) * 48


@pytest.mark.parametrize(
    ("read", "text", "error"),
    [
        (read_households, METERS, "only a header"),
        (read_households, PRICES, "no column 'household'"),
        (read_households, METERS + ",00:00,1,,", "line 2: the household has no name"),
        (read_households, METERS + "a,00:00,,,", "line 2: used_kwh is ''"),
        (read_households, METERS + "a,00:00,1,-1,", "line 2: solar_kwh is '-1'"),
        (read_households, METERS + "a,00:00,1,,\na,06:00,1,,\na,18:00,1,,", "line 3: 'a' has no row for 12:00"),
        (read_households, METERS + "a,00:00,1,,2\na,12:00,1,,3", "several values of battery_kwh"),
        (read_prices, PRICES + "00:00,9,1\n00:00,9,1", "line 3: this time of day occurs twice"),
        (read_prices, PRICES + "06:00,9,1", "Add a row for 00:00"),
        (read_prices, PRICES + "00:10,9,1", "time is '00:10'"),
        (read_prices, PRICES + "24:00,9,1", "time is '24:00'"),
        (read_prices, PRICES + "00:00,1,9", "above retail_cents"),
    ],
)
def test_a_wrong_file_is_refused_with_the_cause(tmp_path, read, text, error):
    with pytest.raises(BadInput, match=error):
        read(saved(tmp_path / "wrong.csv", text))


@pytest.mark.slow
@pytest.mark.parametrize(("solar_kwh", "alone_euros", "market_euros"), [(9.6, 1.152, 0.0), (0, 1.344, 1.344)])
def test_the_bills_follow_the_files(tmp_path, capsys, solar_kwh, alone_euros, market_euros):
    name = "Café [/b] <&>"
    meters = saved(tmp_path / "meters.csv", f"{METERS}{name},00:00,9.6,,\nFarm,00:00,0,{solar_kwh},\n")
    prices = saved(tmp_path / "prices.csv", PRICES + "00:00,30,10\n12:00,-2,-6\n")
    figures, picture = tmp_path / "day.json", tmp_path / "day.svg"
    files = [f"--households={meters}", f"--prices={prices}", f"--json={figures}", f"--svg={picture}"]
    assert main([*files, "--fail", "none", "--patience", "60"]) == 0
    days = json.loads(figures.read_text())
    assert (days["alone"]["bill"], days["market"]["bill"]) == (alone_euros, market_euros)
    assert all(-600 <= price <= -200 for price in days["market"]["prices"][48:] if price is not None)
    assert name in capsys.readouterr().out
    assert name in ElementTree.parse(picture).getroot().itertext()
