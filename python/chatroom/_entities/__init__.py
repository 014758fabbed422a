"""Entities: defining their types, running their handlers, and calling them."""
