"""`make why`: a page for each rule of Raft, with a run that fails without it."""
