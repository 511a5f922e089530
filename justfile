# The project's commands. `just` itself: `pip install rust-just`.

# Lists the commands.
default:
    @just --list --unsorted

# Checks everything that a change must pass. Never writes to the sources.
verify: fmt-check clippy lint deny doc test

# Formats the code, and applies the safe suggestions of clippy.
fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo fmt --all

# Checks the formatting.
fmt-check:
    cargo fmt --all --check

# Runs the lints. Any warning is an error.
clippy:
    cargo clippy --workspace --all-targets -- -D warnings

# Runs the linters and type checkers of Python, shell, JavaScript and TypeScript, and checks the manual's links.
lint:
    scripts/lint.sh
    scripts/check-docs.py

# Checks the dependencies: licences, sources, bans, duplicates; advisories if their database can be reached.
deny:
    scripts/deny.sh

# Builds the documentation of our crates. Broken links are errors.
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --document-private-items

# Runs all tests.
test:
    cargo test --workspace

# Writes docs/reference/command-line.md and docs/reference/grpc-api.md.
references:
    ANABRANCH_RECORD=1 cargo test --workspace --lib commands::reference

# Lists functions and files that grew past 70 and 600 lines since `base`.
tidy base="main":
    scripts/tidy.py {{base}}

# Runs three regions of three nodes on this machine: cut, killed, healed, compared.
demo *args:
    cargo run --release -- demo {{args}}

# Injects faults into real processes and checks the promises: `just harness --minutes 5 --seed 1`.
harness *args:
    cargo run --release -p anabranch-harness -- {{args}}

# Simulates whole clusters under faults: `just sim --seed 7`, `just sim --seeds 1..200`.
sim *args:
    cargo run --release -p anabranch-sim -- {{args}}

# Gives altered bytes to every decoder: one round, or `just fuzz --minutes 120`.
fuzz *args:
    cargo run --release -p anabranch-fuzz -- {{args}}

# Puts every known bug back, one after the other. The simulation must find each of them.
bugs:
    cargo run --release -p anabranch-sim --features planted-bugs -- --bugs --jobs 1
    cargo test --release -p anabranch-core --features planted-bugs --lib --test model planted
    cargo test --release -p anabranch-log --features planted-bugs --lib planted
    cargo test --release -p anabranch-sim --features planted-bugs --test upgrades --test disasters

# Runs the planted bugs and the full sweep, in which every permitted pair of features and faults must meet. Takes hours.
soak: bugs
    cargo run --release -p anabranch-sim -- --corpus --seeds 0..1000 --seconds 24 --coverage
    cargo build --release
    scripts/kurrentdb.sh

# Runs the criterion benches of core and log, and writes the load generator's matrix into benches/suite.md.
bench:
    cargo bench -p anabranch-bench
    cargo run --release -p anabranch-bench -- suite --out benches/suite.md

# Compares other stores with Anabranch, by turns, in benches/compare.md. Takes about 25 minutes.
compare:
    benches/peers.sh
    cargo run --release -p anabranch-bench -- compare --out benches/compare.md

# Installs the Python and TypeScript packages, and tests them against nodes of their own.
clients:
    scripts/clients.sh

# Rolls nine real nodes from the last release to this one and back, under load.
upgrade-test:
    cargo build --release -p anabranch-cli
    python3 scripts/upgrade-test.py target/release/anabranch

# Compares the protos and the clients with those of each release.
compat *args:
    cargo build --release
    scripts/compatibility.sh {{args}}

# Makes the packages of a release in target/packages: all, or some of `server python npm rust`.
dist *parts:
    scripts/dist.sh {{parts}}

# Installs the server and the clients outside the checkout, and uses them: `just install-test python npm`.
install-test *parts:
    scripts/install-test.sh {{parts}}

# Runs the Compose demo with the binary of this machine, and its drill. Installs Docker for that time.
compose-drill:
    scripts/compose-drill.sh

# Renders the Helm chart and checks it.
helm:
    scripts/helm.sh

# Checks the alerts with their tests, and the dashboards.
alerts:
    scripts/alerts.sh

# Breaks a region, and checks that the commands of the runbooks answer as their pages say.
runbooks:
    scripts/runbooks.py

# Runs everything that CI runs.
ci:
    .ci/run
