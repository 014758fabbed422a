"""What servers do with a worker's answers, in memory and on a clock of its own, for `Harness`."""
