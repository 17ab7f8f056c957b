"""Sixteen households trade solar power for one day, in steps of 15 minutes.

Some households have solar panels, some also have a battery, and some have neither. The grid buys power at a low price
and sells it at a high price, so a trade between these prices benefits both neighbours. In each step, an auctioneer
collects orders in three rounds, and matches them in a continuous double auction. The rest is traded with the grid.

At noon, one household's node crashes while it has an order in the book. The order expires, and the market continues.

The program runs the day three times: without the market, with the market, and with the crash. Energy is in whole Wh,
and prices are in hundredths of a cent per kWh. The program checks that no energy and no money is lost::

    python -m examples.energy
    python -m examples.energy --seed 7 --fail none --svg energy.svg
    python -m examples.energy --households meters.csv --prices prices.csv
"""
