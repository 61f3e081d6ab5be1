"""`make why`: one page per safety rule of Raft, showing a run that fails without the rule."""
