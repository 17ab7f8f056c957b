"""Federated fraud detection among eight banks, one of which poisons the model.

The payments are synthetic, and one in fifty is a fraud. The bank ``elm`` colludes with the fraudsters. It trains as if
no payment were a fraud, and sends its update multiplied by ten. The program compares the plain mean, which this attack
ruins, with three robust aggregation rules. It also names the bank whose updates were excluded::

    python -m examples.banks
    python -m examples.banks --seed 7
"""
