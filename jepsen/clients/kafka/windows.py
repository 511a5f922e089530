"""A Faust application with default settings. It counts the records of each key in windows of a minute."""

import os

import faust

app = faust.App("windows", broker=f"kafka://{os.environ['BROKER']}")
clicks = app.topic("clicks", key_type=str, key_serializer="raw")
counts = app.topic("click_counts")
table = app.Table("clicks", default=int).tumbling(60, expires=3600)


@app.agent(clicks)
async def count(stream):
    async for key, label in stream.items():
        table[key] += 1
        await counts.send(value=f"{label} {table[key].current()}")


if __name__ == "__main__":
    app.main()
