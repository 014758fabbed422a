"""An in-memory implementation of the server side for `Harness`, with its own clock."""
