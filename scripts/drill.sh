#!/usr/bin/env bash
# Runs a shop and a bank on each client while regions are cut off, frozen, lost and rolled back (jepsen/clients/drill/README.md).
# The nodes use the ports 22100 to 22123.
#
#   scripts/drill.sh [--seed N] [--apps NAME…] [--faults NAME…] [--port FIRST] [--timed]
#
# Needs Python 3 with pip, Node.js with npm, Go, a JDK 17 with Maven, and target/checked/anabranch or the path of another binary in $ANABRANCH,
# and the Rust examples (`cargo build --workspace --examples`). scripts/postgres.sh finds or downloads PostgreSQL.
# With a folder in $DRILL_FOLDER, the clients are installed there only once, and the logs of each run stay there.
set -euo pipefail
cd "$(dirname "$0")/.."

root=$PWD
ANABRANCH=$(realpath "${ANABRANCH:-target/checked/anabranch}")
export ANABRANCH ANABRANCH_EXAMPLES=$PWD/target/debug/examples ANABRANCH_GO=$PWD/target/go ANABRANCH_JAVA=$PWD/target/java
scripts/go.sh build
scripts/java.sh build
work=${DRILL_FOLDER:-$(mktemp -d)}
[ -n "${DRILL_FOLDER:-}" ] || trap 'rm -rf "$work"' EXIT
mkdir -p "$work"
cd "$work"
# shellcheck source=scripts/postgres.sh
. "$root/scripts/postgres.sh"

if [ ! -e installed ]; then
    # A build writes beside its sources, so it gets a copy without the results of earlier builds.
    tar -c -C "$root" --exclude={node_modules,dist,generated,src/anabranch/v1} proto client/{python,typescript} | tar -x
    python3 -m venv --without-pip venv
    PIP_COMPILE=0 python3 -m pip --python venv install --quiet --disable-pip-version-check \
        './client/python[typed]' confluent-kafka==2.16.2 kurrentdbclient==1.3.5 'psycopg[binary]==3.3.11'
    echo '{}' >package.json
    npm install --silent --no-fund --no-audit ./client/typescript
    cp "$root/jepsen/clients/drill/apps/on_typescript.mts" .
    tools=client/typescript/node_modules
    $tools/.bin/tsc --strict --skipLibCheck --module nodenext --lib es2022 --typeRoots $tools/@types --types node ./*.mts
    touch installed
fi

# Compiled modules make the many starts of the applications cheap.
unset PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX=$PWD/compiled
cd "$(mktemp -d run-XXXX)"
[ -z "${DRILL_FOLDER:-}" ] || echo "The logs are in $PWD."
../venv/bin/python -u "$root/jepsen/clients/drill/drill.py" "$@"
