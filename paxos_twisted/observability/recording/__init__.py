"""Recordings of messages and protocol states, and the page that replays them."""
