# shellcheck shell=bash
# Exports $POSTGRES, the folder of PostgreSQL's programs. If they are neither there nor in their usual place, this unpacks
# Debian's packages into the current folder. Source it.

# Downloads PostgreSQL, and the libraries for it that this machine lacks.
download_postgres() {
    local packages=(postgresql-15 postgresql-client-15)
    mapfile -t -O 2 packages < <(apt-get install --simulate --no-install-recommends postgresql-15 | awk '/^Inst lib/ { print $2 }')
    apt-get download -qq -o APT::Sandbox::User=root "${packages[@]}"
}

export POSTGRES=${POSTGRES:-/usr/lib/postgresql/15/bin}
if [ ! -x "$POSTGRES/postgres" ]; then
    # Without a list of packages, there is nothing to download.
    download_postgres 2>/dev/null || { apt-get update -qq && download_postgres; }
    for package in ./*.deb; do dpkg-deb --extract "$package" postgres; done
    # PostgreSQL may run as another user.
    chmod a+x .
    POSTGRES=$PWD/postgres/usr/lib/postgresql/15/bin
    export LD_LIBRARY_PATH=$PWD/postgres/usr/lib/$HOSTTYPE-linux-gnu:$PWD/postgres/lib/$HOSTTYPE-linux-gnu
fi
