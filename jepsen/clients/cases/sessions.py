"""A session combines large tokens before a request would exceed what a node accepts. Real tokens need many shards for that."""
from anabranch._session import Session

session = Session()
for nth in range(12):
    session.add(bytes([nth]) * 3000, [])
combined = []
tokens = session.tokens(lambda tokens: combined.append(tokens) or bytes([100 + len(combined)]) * 3000)
assert all(len(request) <= 16 * 1024 for request in [*combined, b"".join(tokens)])
assert set(b"".join(combined + tokens)) >= set(range(12))
