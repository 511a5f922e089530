# The project's commands. `just` itself: `pip install rust-just`.

set positional-arguments

# Lists the commands.
default:
    @just --list --unsorted

# Checks everything that a change must pass. Never writes to the sources.
verify: fmt-check clippy lint deny doc test

# Formats the code, and applies the safe suggestions of clippy.
fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo clippy --workspace --test '*' --fix --allow-dirty --allow-staged
    cargo fmt --all

# Checks the formatting.
fmt-check:
    cargo fmt --all --check

# Runs the lints, also on the slow test programs. Any warning is an error.
clippy:
    cargo clippy --workspace --all-targets -- -D warnings
    cargo clippy --workspace --test '*' -- -D warnings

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

# Builds the manual as a site with search, in target/site. Broken links are errors. `--full` adds the references of Rust, Java and Go.
site *args:
    scripts/site.sh "$@"

# Runs all tests.
test: test-quick test-slow

# Runs the README's test command, with a time limit.
test-quick:
    CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER=$PWD/scripts/test-runner.sh cargo test --workspace

# Runs the tests of whole clusters: all on the checked build, or those with a word in their names on the debug build.
test-slow *args:
    scripts/slow-tests.sh "$@"

# Builds the optimised programs that all checks share, in target/checked.
checked:
    cargo checked

[private]
examples:
    cargo build --workspace --examples

# Writes what the manual takes from the code: commands, gRPC calls, defaults of the configuration, limits and metrics.
references:
    ANABRANCH_RECORD=1 cargo test -p anabranch-cli --lib commands::reference
    ANABRANCH_RECORD=1 cargo test -p anabranch-server --test node each_metric_moves

# Lists functions and files that grew past 70 and 600 lines since `base`.
tidy base="main":
    scripts/tidy.py {{base}}

# Runs three regions of three nodes on this machine: cut, killed, healed, compared.
demo *args: checked
    target/checked/anabranch demo "$@"

# Injects faults into real processes and checks the promises: `just harness --minutes 5 --seed 1`.
harness *args: checked
    target/checked/anabranch-harness "$@"

# Simulates whole clusters under faults: `just sim --seed 7`, `just sim --seeds 1..200`.
sim *args: checked
    target/checked/anabranch-sim "$@"

# Gives altered bytes to every decoder: one round, or `just fuzz --minutes 120`.
fuzz *args: checked
    target/checked/anabranch-fuzz "$@"

# Puts every known bug back, one after the other. The simulation must find each of them.
bugs: (sim "--bugs" "--jobs" "1") (test-slow "--checked" "planted")
    cargo test --profile checked -p anabranch-core -p anabranch-log --features planted-bugs --lib planted

# Runs the planted bugs and the full sweep, in which every permitted pair of features and faults must meet. Takes hours.
soak from="0" to="1000": bugs
    target/checked/anabranch-sim --corpus --seeds {{from}}..{{to}} --seconds 24 --coverage
    target/checked/anabranch-sim --drill --seeds {{from}}..{{to}}

# Runs the criterion benches of core and log, and writes the load generator's matrix into benches/suite.md.
bench:
    cargo bench -p anabranch-bench
    cargo run --release -p anabranch-bench -- suite --out benches/suite.md

# Compares other stores with Anabranch, by turns, in benches/compare.md and benches/kafka.md. Takes about 30 minutes.
compare:
    benches/peers.sh
    cargo build --release -p anabranch-cli -p anabranch-bench
    target/release/anabranch-bench compare --out benches/compare.md
    benches/kafka/compare.py --out benches/kafka.md

# Installs the Python and TypeScript packages, and tests them against nodes of their own.
clients: checked examples
    scripts/clients.sh

# Lints and tests the Java and Go clients, against nodes of their own.
java-and-go: checked
    scripts/java-and-go.sh

# Generates clients in Go and Java from the protos and the OpenAPI file, and runs them.
generated *parts: checked
    scripts/generated.sh "$@"

# Runs a shop and a bank on each client while regions fail: `just drill --seed 7`.
drill *args: checked examples
    scripts/drill.sh "$@"

# Rolls nine real nodes from the last release to this one and back, under load.
upgrade-test: checked
    python3 scripts/upgrade-test.py target/checked/anabranch

# Compares the protos and the clients with those of the last release.
compat *args: checked
    scripts/compatibility.sh {{args}}

# Makes the packages of a release in target/packages: all, or some of `server python npm rust java go`.
dist *parts:
    scripts/dist.sh {{parts}}

# Installs the server and the clients outside the checkout, and uses them: `just install-test python npm`.
install-test *parts:
    scripts/install-test.sh {{parts}}

# Runs the Compose demo with the binary of this machine, and its drill. Installs Docker for that time.
compose-drill: checked
    scripts/compose-drill.sh

# Renders the Helm chart and checks it.
helm: checked
    scripts/helm.sh

# Checks the alerts and the dashboards: with their tests, and on a scrape of real nodes.
alerts: checked
    scripts/alerts.sh

# Breaks a region, and checks that the commands of the runbooks answer as their pages say.
runbooks: checked
    scripts/runbooks.py

# Runs what CI runs for each change, or with `--full` what it runs each night.
ci *args:
    .ci/run "$@"
