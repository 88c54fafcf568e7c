"""What each interface costs at a usual size, and at ten times that."""
