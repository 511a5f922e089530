"""Counts the events of each stream of the category `visit`, exactly once. Takes the brokers and a folder for its state."""

import sys

from quixstreams import Application, State


def count(_event: object, state: State) -> int:
    total = state.get("total", 0) + 1
    state.set("total", total)
    return total


brokers, folder = sys.argv[1:]
app = Application(
    brokers,
    consumer_group="counter",
    state_dir=folder,
    auto_offset_reset="earliest",
    processing_guarantee="exactly-once",
)
app.dataframe(app.topic("visit")).apply(count, stateful=True).to_topic(app.topic("totals"))
app.run()
