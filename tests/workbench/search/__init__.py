"""Searches for a small counterexample, after the user's test has ended.

The user's test is the *original test*. A *trial* is a short test derived from it, and a trial that
fails is a *counterexample*. As in Hypothesis, the search generates random trials until one fails,
and then shrinks it. The size of a counterexample is the length of its trace plus its number of
operations. It is *minimal* if it no longer fails when any one operation is removed.

    driver     decides whether to search, and prints the result
    engine     the search loop
    generate   generates random trials
    shrink     the shrink passes
    trial      runs one trial, and classifies its failure
    workers    processes and resource limits
"""
