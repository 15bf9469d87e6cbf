"""What both engines' servers need: guards, defaults, and resuming a generation."""
