#!/bin/sh
# Installs this folder, with a binary in it, on this machine and starts the node. Needs root.
# The node and its files stay as they are if a check fails.
set -eu
from=$(dirname "$0")
root=${DESTDIR:-}
etc=$root/etc/anabranch

refuse() {
    echo "error: $1" >&2
    exit 1
}

for key in disk.key master.key; do
    if [ -e "$etc/$key" ] && [ -e "$from/$key" ] && ! head -n 1 "$etc/$key" | grep -qxFf - "$from/$key"; then
        refuse "the new $key lacks the key in $etc/$key, which the data needs"
    fi
done

# A shared folder compares the ids of users, so all hosts need the same one.
id anabranch >/dev/null 2>&1 ||
    useradd --system --uid 65532 --user-group --home-dir @DATA@ --shell /usr/sbin/nologin anabranch ||
    refuse "create the user and the group anabranch yourself, with the same id on all hosts"
mkdir -p @DATA@ "$etc" "$root/etc/sysctl.d" "$root/etc/systemd/system" "$root/usr/local/bin"
chown anabranch:anabranch @DATA@
chmod 700 @DATA@
if [ "$(sysctl -n net.core.rmem_max || echo 0)" -lt 4194304 ]; then
    echo 'net.core.rmem_max = 4194304' >"$root/etc/sysctl.d/60-anabranch.conf"
    # A container cannot set it. The check then warns.
    sysctl -q -p "$root/etc/sysctl.d/60-anabranch.conf" || true
fi

new=$(mktemp -d "$etc.XXXXXX")
trap 'rm -rf "$new"' EXIT
cp "$from"/* "$new"
chown -R root:anabranch "$new" "$etc"
chmod -R g+rX,g-w,o= "$new" "$etc"
"$new/run" serve --check >/dev/null

# Prints the number of warnings about the files in a folder. The new binary checks both, because it may know more checks.
warnings() {
    PATH=$new:$PATH "$1/run" serve --check 2>&1 >/dev/null | wc -l
}
if [ -z "${1:-}" ] && [ -e "$etc/run" ] && [ "$(warnings "$new")" -gt "$(warnings "$etc")" ]; then
    refuse "node @NODE@ was not changed, because its new files get more warnings than the installed ones; correct them, or accept them with --force"
fi

served=false
if "$etc/run" health >/dev/null 2>&1; then served=true; fi
if [ "${1:-}" = --idle ] && $served; then
    refuse "node @NODE@ serves clients, so no data was deleted; if you mean this node, first stop it with install --stopped"
fi
# A node that serves no clients may still be part of the majority, as long as its region has a leader.
may_vote() {
    $served || { systemctl is-active --quiet anabranch && "$new/run" members >/dev/null 2>&1; }
}
if [ -z "${1:-}" ] && may_vote; then
    if ! "$new/run" members >/dev/null && "$etc/run" members >/dev/null 2>&1; then
        refuse "node @NODE@ was not changed, because the running nodes do not accept its new files; to change the CA, install each step of docs/deploy/production.md#replace-the-ca"
    fi
    "$new/run" members --ok-to-stop @NODE@ --within 20 >/dev/null ||
        refuse "node @NODE@ was not changed; install or repair the other nodes first, or accept an outage with --force"
fi
install -m 755 "$new/anabranch" "$root/usr/local/bin/anabranch"
install -m 644 "$new/anabranch.service" "$root/etc/systemd/system/anabranch.service"
rm "$new/anabranch" "$new/anabranch.service" "$new/set-up"
mv "$new"/* "$etc"
systemctl daemon-reload
systemctl enable --quiet anabranch
case ${1:-} in
--stopped | --idle)
    systemctl stop anabranch
    exit
    ;;
--empty)
    systemctl stop anabranch
    # A learner never founds a region. The key counts only for a new log, so the next installation may drop it.
    if grep -q '^\[\[regions\]\]' "$etc/node.toml"; then
        sed -i -e '/^learner = /d' -e '1a learner = true' "$etc/node.toml"
    fi
    find @DATA@/ -mindepth 1 -maxdepth 1 ! -name lost+found -exec rm -rf {} +
    ;;
esac
systemctl restart anabranch

# The next node must not stop before this one serves again. A new node cannot serve until the others run.
if $served; then sign=health; else sign=status; fi
for _ in $(seq 600); do
    "$etc/run" $sign >/dev/null 2>&1 && exit
    systemctl is-active --quiet anabranch || refuse "node @NODE@ does not start; see journalctl -u anabranch"
    sleep 1
done
"$etc/run" $sign
