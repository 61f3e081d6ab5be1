"""The commands of `./maelstrom`, and their flags."""
