#!/usr/bin/env python3
"""Makes the keys and tokens of this folder anew. The private keys are thrown away. Needs `pip install pyjwt[crypto]`."""

import json
from pathlib import Path

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

CLAIMS = {"iss": "https://login.example", "aud": "anabranch", "sub": "alice", "roles": ["readers"], "exp": 4102444800}
KEYS = [
    ("rsa", rsa.generate_private_key(65537, 2048), ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"]),
    ("p256", ec.generate_private_key(ec.SECP256R1()), ["ES256"]),
    ("p384", ec.generate_private_key(ec.SECP384R1()), ["ES384"]),
    ("ed", ed25519.Ed25519PrivateKey.generate(), ["EdDSA"]),
    ("weak", rsa.generate_private_key(65537, 1024), ["RS256"]),
]

public, tokens = [], {}
for kid, key, algorithms in KEYS:
    public.append(jwt.get_algorithm_by_name(algorithms[0]).to_jwk(key.public_key(), as_dict=True) | {"kid": kid})
    for algorithm in algorithms:
        tokens[f"{kid} {algorithm}"] = jwt.encode(CLAIMS, key, algorithm, {"kid": kid})

here = Path(__file__).parent
(here / "jwks.json").write_text(json.dumps({"keys": public}, indent=2) + "\n")
(here / "tokens.json").write_text(json.dumps(tokens, indent=2) + "\n")
(here / "alice.jwt").write_text(tokens["rsa RS256"])
