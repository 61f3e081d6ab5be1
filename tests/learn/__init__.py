"""What a learner needs: the guide (README.md), a small Raft, and the code of `make why`."""
