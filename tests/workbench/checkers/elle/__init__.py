"""A reimplementation of Elle 0.2.2, which checks transactions (https://github.com/jepsen-io/elle).

Elle infers from a history which transactions must precede which others. A cycle of such
dependencies is an anomaly, and its type determines the consistency models that the history violates
(K. Kingsbury and P. Alvaro, Elle: Inferring isolation anomalies from experimental observations,
2020). Some anomalies, such as aborted reads, are visible without a cycle.

    list_append         infers dependencies and anomalies for lists
    rw_register         infers dependencies and anomalies for registers
    transactions        parsing, and the anomalies that lists and registers share
    graph               the dependency graph and the search for cycles
    consistency_models  the models, and the anomalies that each forbids
    checker             turns the anomalies into a verdict

Verdicts agree with Elle's, but the cycles chosen as examples may differ.
"""
