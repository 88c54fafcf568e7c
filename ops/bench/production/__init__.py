"""The benchmark with real traffic. `ops/docs/performance.md` describes the method."""
