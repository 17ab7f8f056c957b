"""A compute market in which three laboratories buy work from six unknown providers, two of which cheat.

Each job counts the primes in twenty blocks of ten thousand numbers. A buyer publishes a demand, and providers make
offers. The buyer picks an offer by price and reputation, and puts the money into escrow. The buyer then recounts a
sample of the blocks, and opens a dispute if an answer is wrong. In a dispute, the arbiter recounts all blocks, and only
the correct blocks are paid.

The two cheats ask lower prices and invent some of their answers, so they win at first. One provider crashes during a
job, and one sends an offer too late. All money is in an escrow ledger, which is audited at the end::

    python -m examples.compute
    python -m examples.compute --seed 7 --rounds 60 --sample 2 --svg compute.svg
"""
