"""The benchmark with real traffic. `RESULTS.md` describes the method."""
