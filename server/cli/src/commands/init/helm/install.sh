#!/bin/sh
# Installs or upgrades all regions: install CHART [FLAGS OF HELM]
set -eu
regions="@REGIONS@"
for region in $regions; do
    "$(dirname "$0")/$region/install" "$@"
done
