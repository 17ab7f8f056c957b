"""Five clinics of different sizes train a tumour classifier by federated learning, without sharing their cases.

The cases come from the data set Breast Cancer Wisconsin (Diagnostic). The program compares four kinds of training: each
clinic alone, federated, on pooled data, and federated with differential privacy for each case. It repeats the
comparison with several random splits of the cases, and evaluates all models on the same test cases::

    python -m examples.hospitals
    python -m examples.hospitals --draws 10 --epsilon 1

Differential privacy needs ``pip install "agentbus-network[privacy]"``.
"""
